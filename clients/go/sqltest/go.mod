module example.org/plumeria/clients/go/sqltest

go 1.25.0

require (
	example.org/plumeria/clients/go v0.3.0
	github.com/go-sql-driver/mysql v1.8.1
	github.com/lib/pq v1.10.9
	github.com/mattn/go-sqlite3 v1.14.22
	gorm.io/driver/sqlite v1.6.0
)

require (
	example.org/plumeria/clients/go/gormfence v0.0.0
	example.org/plumeria/clients/go/pgxfence v0.0.0
	example.org/plumeria/clients/go/sqlxfence v0.0.0
	filippo.io/edwards25519 v1.1.0 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/pgx/v5 v5.13.0
	github.com/jackc/puddle/v2 v2.2.3 // indirect
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	github.com/jmoiron/sqlx v1.4.0
	golang.org/x/sync v0.22.0 // indirect
	golang.org/x/text v0.41.0 // indirect
	gorm.io/driver/mysql v1.6.0
	gorm.io/driver/postgres v1.6.3
	gorm.io/gorm v1.31.2
)

replace example.org/plumeria/clients/go => ../

replace example.org/plumeria/clients/go/pgxfence => ../pgxfence

replace example.org/plumeria/clients/go/gormfence => ../gormfence

replace example.org/plumeria/clients/go/sqlxfence => ../sqlxfence
