// Metrics and spans for OpenTelemetry. otel.d.ts describes the function.
'use strict';

const { RULES, check, checkOptions } = require('./lib/arguments.js');

const BUCKETS_S = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 300];
/** `SpanStatusCode.ERROR`. */
const ERROR = 2;

/** @param {any} provider */
function instrumentsOf(provider) {
  const meter = provider.getMeter('plumeria');
  /** @type {(name: string, description: string) => any} */
  const histogram = (name, description) =>
    meter.createHistogram(`plumeria.client.${name}.duration`, { unit: 's', description, advice: { explicitBucketBoundaries: BUCKETS_S } });
  return {
    provider,
    wait: histogram('wait', 'Time from a call to its grant or failure.'),
    hold: histogram('hold', 'Time from a grant to the end of its use.'),
    changes: meter.createCounter('plumeria.client.state.changes', { unit: '{change}', description: "Changes of a client's state." }),
  };
}

/** @type {typeof import('./otel.js').otelListener} */
const otelListener = (/** @type {any} */ api, options = {}) => {
  check('the first argument', api, ['the module @opentelemetry/api', () => Boolean(api?.metrics && api.trace)]);
  checkOptions(options, { prefixes: RULES.texts });
  const prefixes = [...(options.prefixes ?? [])].sort((a, b) => b.length - a.length);
  let instruments = instrumentsOf(api.metrics.getMeterProvider());

  /** @type {import('./index.js').Listener} */
  const listener = (event) => {
    // Instruments from before the start of the SDK would record nothing.
    const provider = api.metrics.getMeterProvider();
    if (provider !== instruments.provider) instruments = instrumentsOf(provider);
    if (event.type === 'state') return instruments.changes.add(1, { 'plumeria.change': event.change });
    const labels = { 'plumeria.kind': event.kind, 'plumeria.prefix': prefixes.find((it) => event.name.startsWith(it)) ?? 'other' };
    const isGranted = ['released', 'transferred', 'lost'].includes(event.outcome);
    if (isGranted) instruments.hold.record(event.hold / 1000, { ...labels, 'plumeria.outcome': event.outcome });
    instruments.wait.record(event.wait / 1000, { ...labels, 'plumeria.outcome': isGranted ? 'granted' : event.outcome });
  };
  listener.waiting = (name, kind) => {
    const span = api.trace.getTracer('plumeria').startSpan('plumeria.wait', { attributes: { 'plumeria.name': name, 'plumeria.kind': kind } });
    return (error) => {
      if (error !== undefined) span.setStatus({ code: ERROR, message: String(error) });
      span.end();
    };
  };
  return listener;
};

module.exports = { otelListener };
