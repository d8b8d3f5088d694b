module example.org/plumeria/clients/go/gormfence

go 1.27

require (
	example.org/plumeria/clients/go v0.3.0
	gorm.io/gorm v1.30.0
)

require (
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	golang.org/x/text v0.20.0 // indirect
)

replace example.org/plumeria/clients/go => ../
