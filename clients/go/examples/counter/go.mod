module counter

go 1.27

require (
	example.org/plumeria/clients/go v0.0.0
	github.com/mattn/go-sqlite3 v1.14.58
)

replace example.org/plumeria/clients/go => ../..
