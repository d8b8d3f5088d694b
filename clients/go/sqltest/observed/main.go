// Observed generates metrics for tests/fencing/test_alert.py. It loses one lock, holds a second while five waiters
// queue for it, and repeatedly acquires a third. Its arguments are the exporter and the lock name prefix. Each exporter
// uses its default settings.
package main

import (
	"context"
	"log"
	"net/http"
	"os"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriaotel"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/exporters/otlp/otlpmetric/otlpmetrichttp"
	"go.opentelemetry.io/otel/exporters/prometheus"
	"go.opentelemetry.io/otel/sdk/metric"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	name := os.Args[2]
	var reader metric.Reader
	if os.Args[1] == "otlp" {
		reader = metric.NewPeriodicReader(must(otlpmetrichttp.New(ctx)))
	} else {
		reader = must(prometheus.New())
		go func() { log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("METRICS_PORT"), promhttp.Handler())) }()
	}
	otel.SetMeterProvider(metric.NewMeterProvider(metric.WithReader(reader)))
	listener := plumeriaotel.New(plumeriaotel.Options{Prefixes: []string{"orders/"}})
	client := must(plumeria.Connect(ctx, plumeria.Config{Listener: listener}))

	hang := func(ctx context.Context, _ *plumeria.Guard) error {
		<-ctx.Done()
		return ctx.Err()
	}
	log.Print(client.Do(ctx, name+"/lost", hang, plumeria.MaxHold(100*time.Millisecond)))
	for range 6 {
		go func() { log.Print(client.Do(ctx, name+"/stuck", hang)) }()
	}
	for range time.Tick(100 * time.Millisecond) {
		must(0, client.Do(ctx, name+"/busy", func(context.Context, *plumeria.Guard) error { return nil }))
	}
}
