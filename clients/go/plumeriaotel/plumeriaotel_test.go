package plumeriaotel_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	plumeria "example.org/plumeria/clients/go"
	"example.org/plumeria/clients/go/plumeriaotel"
	"example.org/plumeria/clients/go/plumeriatest"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
)

func TestOneLineOfSetupProducesMetricsAndSpansInTheCallersTrace(t *testing.T) {
	reader, spans := metric.NewManualReader(), tracetest.NewInMemoryExporter()
	otel.SetMeterProvider(metric.NewMeterProvider(metric.WithReader(reader)))
	otel.SetTracerProvider(trace.NewTracerProvider(trace.WithSyncer(spans)))
	config := plumeria.Config{Caching: plumeria.AlwaysCache}
	config.Listener = plumeriaotel.New(plumeriaotel.Options{Prefixes: []string{"orders/"}})
	client := plumeriatest.Start(t, 1).Connect(t, config)

	ctx, request := otel.Tracer("test").Start(context.Background(), "request")
	try := func(ctx context.Context, _ *plumeria.Guard) error {
		_, err := client.TryAcquire(ctx, "orders/42")
		return err
	}
	if err := client.Do(ctx, "orders/42", try); !errors.Is(err, plumeria.ErrInUse) {
		t.Fatal(err)
	}
	// The cache serves the first of these, so it has no span.
	if err := errors.Join(
		client.Do(ctx, "orders/42", func(context.Context, *plumeria.Guard) error { return nil }),
		client.Semaphore("encode", 1).Do(ctx, func(context.Context, *plumeria.Permit) error { return nil }),
		client.Close(),
	); err != nil {
		t.Fatal(err)
	}

	var waits []string
	for _, span := range spans.GetSpans() {
		if !span.Parent.Equal(request.SpanContext()) {
			t.Error("the span has another parent: ", span.Parent)
		}
		waits = append(waits, fmt.Sprint(span.Name, " ", text(attribute.NewSet(span.Attributes...)), " ", span.Status.Code))
	}
	expect(t, waits,
		"plumeria.wait kind=lock,name=orders/42 Unset",
		"plumeria.wait kind=lock,name=orders/42 Unset",
		"plumeria.wait kind=permit,name=encode Unset")
	expect(t, series(t, reader),
		"plumeria.client.hold.duration s kind=lock,outcome=released,prefix=orders/ 2",
		"plumeria.client.hold.duration s kind=permit,outcome=released,prefix=other 1",
		"plumeria.client.state.changes {change} change=closed 1",
		"plumeria.client.state.changes {change} change=connected 1",
		"plumeria.client.wait.duration s kind=lock,outcome=granted,prefix=orders/ 2",
		"plumeria.client.wait.duration s kind=lock,outcome=timeout,prefix=orders/ 1",
		"plumeria.client.wait.duration s kind=permit,outcome=granted,prefix=other 1")
}

// slow delays a listener's events.
type slow struct {
	plumeria.Listener
	plumeria.UseCounter
}

func (s slow) OnUse(use plumeria.Use) {
	time.Sleep(20 * time.Millisecond)
	s.Listener.OnUse(use)
}

func TestAnExportIncludesCurrentAndFinishedAcquisitions(t *testing.T) {
	reader := metric.NewManualReader()
	listener := plumeriaotel.New(plumeriaotel.Options{
		Prefixes: []string{"orders/", "orders/"}, MeterProvider: metric.NewMeterProvider(metric.WithReader(reader)),
	})
	client := plumeriatest.Start(t, 1).Connect(t, plumeria.Config{Listener: slow{listener, listener.(plumeria.UseCounter)}})
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	exports := func(line string) bool { return slices.Contains(series(t, reader), "plumeria.client."+line) }
	const waiters, holders = "waiters {call} kind=lock,prefix=orders/ 5", "holders {use} kind=lock,prefix=orders/ 1"
	_ = client.Do(ctx, "orders/42", func(ctx context.Context, _ *plumeria.Guard) error {
		for range 5 {
			go client.Acquire(ctx, "orders/42")
		}
		for !exports(waiters) && ctx.Err() == nil {
			time.Sleep(time.Millisecond)
		}
		if !exports(waiters) || !exports(holders) {
			t.Error(series(t, reader))
		}
		cancel()
		return nil
	})
	_ = client.Do(context.Background(), "short", func(context.Context, *plumeria.Guard) error { return nil },
		plumeria.MaxHold(time.Nanosecond))
	if !exports("hold.duration s kind=lock,outcome=lost,prefix=other 1") || exports(waiters) {
		t.Fatal(series(t, reader))
	}
}

func TestAnAcquisitionIsLabelledWithTheLongestMatchingPrefix(t *testing.T) {
	reader := metric.NewManualReader()
	plumeriaotel.New(plumeriaotel.Options{
		Prefixes: []string{"a/", "a/b/", "a"}, MeterProvider: metric.NewMeterProvider(metric.WithReader(reader)),
	}).OnUse(plumeria.Use{Name: "a/b/c", Kind: plumeria.KindRun, Outcome: plumeria.OutcomeSkipped})
	expect(t, series(t, reader), "plumeria.client.wait.duration s kind=run,outcome=skipped,prefix=a/b/ 1")
}

// series returns the name, unit, attributes and count of each data point.
func series(t *testing.T, reader metric.Reader) (lines []string) {
	var all metricdata.ResourceMetrics
	if err := reader.Collect(context.Background(), &all); err != nil {
		t.Fatal(err)
	}
	for _, one := range all.ScopeMetrics[0].Metrics {
		add := func(attributes attribute.Set, count any) {
			lines = append(lines, fmt.Sprint(one.Name, " ", one.Unit, " ", text(attributes), " ", count))
		}
		switch data := one.Data.(type) {
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				add(point.Attributes, point.Count)
				expect(t, []string{fmt.Sprint(point.Bounds)}, "[0.001 0.005 0.01 0.05 0.1 0.5 1 5 10 60 300]")
			}
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				if point.Value != 0 {
					add(point.Attributes, point.Value)
				}
			}
		}
	}
	return lines
}

func text(attributes attribute.Set) string {
	return strings.ReplaceAll(attributes.Encoded(attribute.DefaultEncoder()), "plumeria.", "")
}

func expect(t *testing.T, got []string, want ...string) {
	t.Helper()
	if slices.Sort(got); !slices.Equal(got, want) {
		t.Fatalf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}
