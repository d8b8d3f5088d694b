module example.org/plumeria/clients/go/sqlxfence

go 1.27

require (
	example.org/plumeria/clients/go v0.3.0
	github.com/jmoiron/sqlx v1.3.5
)

replace example.org/plumeria/clients/go => ../
