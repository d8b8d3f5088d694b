module example.org/plumeria/clients/go/sqltest

go 1.19

require (
	example.org/plumeria/clients/go v0.0.0
	github.com/go-sql-driver/mysql v1.8.1
	github.com/lib/pq v1.10.9
	github.com/mattn/go-sqlite3 v1.14.22
)

require filippo.io/edwards25519 v1.1.0 // indirect

replace example.org/plumeria/clients/go => ../
