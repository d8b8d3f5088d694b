// Package plumeriaotel reports a client's lock activity to OpenTelemetry, as metrics and spans. It is a separate module
// so that the main library does not depend on OpenTelemetry.
//
//	config.Listener = plumeriaotel.New(plumeriaotel.Options{Prefixes: []string{"orders/"}})
package plumeriaotel

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	plumeria "example.org/plumeria/clients/go"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"
)

// Name of the instrumentation scope.
const scope = "plumeria"

// Options configures [New]. The zero value is valid.
type Options struct {
	// Prefixes groups lock names in metrics. The plumeria.prefix attribute is the longest prefix that matches the name,
	// or "other" if none does.
	Prefixes []string
	// MeterProvider receives the metrics. Default: the global provider.
	MeterProvider metric.MeterProvider
	// TracerProvider receives the spans. Default: the global provider.
	TracerProvider trace.TracerProvider
}

type listener struct {
	// Sorted by length, longest first.
	prefixes         []string
	tracer           trace.Tracer
	wait, hold       metric.Float64Histogram
	changes          metric.Int64Counter
	waiters, holders metric.Int64ObservableUpDownCounter
	// Contains one key of type *func() []plumeria.CurrentUse for each open client.
	clients sync.Map
}

// New returns a listener for [plumeria.Config.Listener]. Meter errors are passed to [otel.Handle].
func New(options Options) plumeria.Listener {
	if options.MeterProvider == nil {
		options.MeterProvider = otel.GetMeterProvider()
	}
	if options.TracerProvider == nil {
		options.TracerProvider = otel.GetTracerProvider()
	}
	l := &listener{prefixes: slices.Clone(options.Prefixes), tracer: options.TracerProvider.Tracer(scope)}
	slices.SortFunc(l.prefixes, func(a, b string) int { return cmp.Compare(len(b), len(a)) })

	meter := options.MeterProvider.Meter(scope)
	seconds := metric.WithUnit("s")
	buckets := metric.WithExplicitBucketBoundaries(0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 300)
	var errs [6]error
	l.wait, errs[0] = meter.Float64Histogram("plumeria.client.wait.duration", seconds, buckets,
		metric.WithDescription("Time from a call to its grant or failure."))
	l.hold, errs[1] = meter.Float64Histogram("plumeria.client.hold.duration", seconds, buckets,
		metric.WithDescription("Time from a grant to the end of its use."))
	l.changes, errs[2] = meter.Int64Counter("plumeria.client.state.changes", metric.WithUnit("{change}"),
		metric.WithDescription("Changes of the client's state."))
	l.waiters, errs[3] = meter.Int64ObservableUpDownCounter("plumeria.client.waiters", metric.WithUnit("{call}"),
		metric.WithDescription("Calls that wait now."))
	l.holders, errs[4] = meter.Int64ObservableUpDownCounter("plumeria.client.holders", metric.WithUnit("{use}"),
		metric.WithDescription("Uses that have a grant now."))
	_, errs[5] = meter.RegisterCallback(l.observe, l.waiters, l.holders)
	if err := errors.Join(errs[:]...); err != nil {
		otel.Handle(err)
	}
	return l
}

func (l *listener) OnUse(use plumeria.Use) {
	with := func(outcome plumeria.Outcome) metric.RecordOption {
		return metric.WithAttributes(attribute.String("plumeria.kind", string(use.Kind)),
			attribute.String("plumeria.prefix", l.prefix(use.Name)), attribute.String("plumeria.outcome", string(outcome)))
	}
	outcome := use.Outcome
	if outcome.IsGranted() {
		l.hold.Record(context.Background(), use.Hold.Seconds(), with(outcome))
		outcome = "granted"
	}
	l.wait.Record(context.Background(), use.Wait.Seconds(), with(outcome))
}

func (l *listener) BeginCounting(current func() []plumeria.CurrentUse) func() {
	l.clients.Store(&current, nil)
	return func() { l.clients.Delete(&current) }
}

// observe runs before the SDK collects the histograms, so each export includes all finished acquisitions. It also
// reports zeros, because Prometheus keeps the last value of a pushed series for minutes.
func (l *listener) observe(_ context.Context, observer metric.Observer) error {
	counts := map[plumeria.CurrentUse]int64{}
	for current := range l.clients.Range {
		for _, use := range (*current.(*func() []plumeria.CurrentUse))() {
			use.Name = l.prefix(use.Name)
			counts[use]++
		}
	}
	for _, prefix := range slices.Compact(slices.Sorted(slices.Values(append([]string{"other"}, l.prefixes...)))) {
		for _, kind := range []plumeria.UseKind{plumeria.KindLock, plumeria.KindPermit, plumeria.KindRun} {
			with := metric.WithAttributes(attribute.String("plumeria.kind", string(kind)), attribute.String("plumeria.prefix", prefix))
			observer.ObserveInt64(l.waiters, counts[plumeria.CurrentUse{Name: prefix, Kind: kind}], with)
			observer.ObserveInt64(l.holders, counts[plumeria.CurrentUse{Name: prefix, Kind: kind, IsGranted: true}], with)
		}
	}
	return nil
}

func (l *listener) prefix(name string) string {
	for _, prefix := range l.prefixes {
		if strings.HasPrefix(name, prefix) {
			return prefix
		}
	}
	return "other"
}

func (l *listener) OnChange(change plumeria.Change) {
	l.changes.Add(context.Background(), 1, metric.WithAttributes(attribute.String("plumeria.change", string(change))))
}

func (l *listener) BeginWait(ctx context.Context, name string, kind plumeria.UseKind) func(error) {
	_, span := l.tracer.Start(ctx, "plumeria.wait",
		trace.WithAttributes(attribute.String("plumeria.name", name), attribute.String("plumeria.kind", string(kind))))
	return func(err error) {
		if err != nil && !errors.Is(err, plumeria.ErrInUse) {
			span.SetStatus(codes.Error, err.Error())
		}
		span.End()
	}
}
