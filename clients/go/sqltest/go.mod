module example.org/plumeria/clients/go/sqltest

go 1.27

require (
	example.org/plumeria/clients/go v0.3.0
	example.org/plumeria/clients/go/gormfence v0.0.0
	example.org/plumeria/clients/go/pgxfence v0.0.0
	example.org/plumeria/clients/go/sqlxfence v0.0.0
	github.com/go-sql-driver/mysql v1.11.0
	github.com/jackc/pgx/v5 v5.14.1
	github.com/jmoiron/sqlx v1.4.0
	github.com/lib/pq v1.12.3
	github.com/mattn/go-sqlite3 v1.14.58
	gorm.io/driver/mysql v1.6.1
	gorm.io/driver/postgres v1.6.3
	gorm.io/driver/sqlite v1.6.0
	gorm.io/gorm v1.31.2
)

require (
	filippo.io/edwards25519 v1.2.0 // indirect
	github.com/jackc/pgpassfile v1.0.0 // indirect
	github.com/jackc/pgservicefile v0.0.0-20240606120523-5a60cdf6a761 // indirect
	github.com/jackc/puddle/v2 v2.2.4 // indirect
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/text v0.45.0 // indirect
)

replace example.org/plumeria/clients/go => ../

replace example.org/plumeria/clients/go/pgxfence => ../pgxfence

replace example.org/plumeria/clients/go/gormfence => ../gormfence

replace example.org/plumeria/clients/go/sqlxfence => ../sqlxfence
