module bench

go 1.27

require example.org/plumeria/clients/go v0.0.0

replace example.org/plumeria/clients/go => ../../../clients/go
