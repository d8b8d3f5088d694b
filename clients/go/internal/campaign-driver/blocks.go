package main

import (
	"context"
	"errors"
	"fmt"
	"strings"

	plumeria "example.org/plumeria/clients/go"
)

// openBlock is work that ignores a loss, and runs until its release.
type openBlock struct {
	*plumeria.Guard
	// Functions that the work calls on its goroutine. Nil ends the work.
	steps chan func()
	// Closed when Do has returned.
	left chan struct{}
}

func (b *openBlock) Release() error {
	select {
	case b.steps <- nil:
	case <-b.left:
	}
	<-b.left
	return nil
}

// enter takes a name, a mode, a timeout and an optional maximum hold.
func (d *driver) enter(id string, arguments []string) error {
	timeout := arguments[2]
	if timeout == "0" {
		// Do has no try.
		timeout = "500"
	}
	ctx, cancel := within(timeout)
	defer cancel()
	options := []plumeria.Option{modes[arguments[1]]}
	if len(arguments) > 3 {
		options = append(options, plumeria.MaxHold(milliseconds(arguments[3])))
	}
	block := &openBlock{steps: make(chan func()), left: make(chan struct{})}
	defer close(block.left)
	err := d.client.Do(ctx, arguments[0], func(_ context.Context, guard *plumeria.Guard) error {
		block.Guard = guard
		d.held.Store(id, block)
		fmt.Println(id, "granted", guard.Token())
		for step := <-block.steps; step != nil; step = <-block.steps {
			step()
		}
		return nil
	}, options...)
	if block.Guard != nil {
		return nil
	}
	return err
}

func (d *driver) nest(id string) (answer string, err error) {
	value, _ := d.held.Load(id)
	block, isBlock := value.(*openBlock)
	if !isBlock {
		return "", errors.New("no block has the id " + id)
	}
	done := make(chan struct{})
	block.steps <- func() {
		defer close(done)
		answer, err = d.use(block.Name(), 1, true)
	}
	<-done
	return "nested" + strings.TrimPrefix(answer, "used"), err
}

func (d *driver) readLate(name string, count int) (string, error) {
	var older, newer *plumeria.Guard
	for i := 0; i < count; i++ {
		err := d.client.Do(context.Background(), name, func(_ context.Context, guard *plumeria.Guard) error {
			older, newer = newer, guard
			return nil
		})
		if err != nil {
			return "", err
		}
	}
	late := fmt.Sprint("used ", older.Token(), " ", newer.Token())
	next, err := d.use(name, 1, true)
	return late + strings.TrimPrefix(next, "used"), err
}

func (d *driver) throw(name string) (answer string, err error) {
	defer func() { answer = fmt.Sprint(recover()) }()
	return "", d.client.Do(context.Background(), name, func(context.Context, *plumeria.Guard) error { panic("thrown") })
}
