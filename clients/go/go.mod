module example.org/plumeria/clients/go

go 1.27
