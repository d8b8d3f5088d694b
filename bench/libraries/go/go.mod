module bench

go 1.19

require example.org/plumeria/clients/go v0.0.0

replace example.org/plumeria/clients/go => ../../../clients/go
