// OpenTelemetry metrics and spans. The function is documented in otel.d.ts.
'use strict';

const { RULES, check, checkOptions } = require('./lib/arguments.js');

/** @import { Listener } from './index.js' */

const BUCKETS_S = [0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 300];
/** `SpanStatusCode.ERROR`. */
const ERROR = 2;

/**
 * The open clients of all listeners.
 * @type {Map<import('./lib/native.js').Client, { listener: Listener, labelsOf: (name: string, kind: string) => object }>}
 */
const clients = new Map();
/**
 * The instruments for each provider. A second callback on the same instrument would overwrite the first one's counts.
 */
const instrumentsByProvider = new WeakMap();

/**
 * Every export calls the returned function first, so it also records the acquisitions that have just ended.
 * @param {boolean} isGranted
 */
function counter(isGranted) {
  // A series that vanished would keep its last value in Prometheus.
  const counts = new Map([[JSON.stringify({ 'plumeria.kind': 'lock', 'plumeria.prefix': 'other' }), 0]]);
  return (/** @type {any} */ result) => {
    for (const key of counts.keys()) counts.set(key, 0);
    for (const [client, { listener, labelsOf }] of clients) {
      for (const event of client.takeObserved()) listener(event);
      for (const [name, kind] of client.currentUses(isGranted)) {
        const key = JSON.stringify(labelsOf(name, kind));
        counts.set(key, (counts.get(key) ?? 0) + 1);
      }
    }
    for (const [key, count] of counts) result.observe(count, JSON.parse(key));
  };
}

/**
 * Instruments created before the SDK starts would record nothing, so look up the provider every time.
 * @param {any} api
 */
function instrumentsOf(api) {
  const provider = api.metrics.getMeterProvider();
  if (!instrumentsByProvider.has(provider)) {
    instrumentsByProvider.set(provider, createInstruments(provider.getMeter('plumeria')));
  }
  return instrumentsByProvider.get(provider);
}

/** @param {any} meter */
function createInstruments(meter) {
  meter.createObservableUpDownCounter('plumeria.client.waiters', { unit: '{call}', description: 'Calls that wait.' }).addCallback(counter(false));
  meter.createObservableUpDownCounter('plumeria.client.holders', { unit: '{use}', description: 'Uses that have not ended.' }).addCallback(counter(true));
  /** @type {(name: string, description: string) => any} */
  const histogram = (name, description) =>
    meter.createHistogram(`plumeria.client.${name}.duration`, { unit: 's', description, advice: { explicitBucketBoundaries: BUCKETS_S } });
  return {
    wait: histogram('wait', 'Time from a call to its grant or failure.'),
    hold: histogram('hold', 'Time from a grant to the end of its use.'),
    changes: meter.createCounter('plumeria.client.state.changes', { unit: '{change}', description: "Changes of a client's state." }),
  };
}

/** @type {typeof import('./otel.js').otelListener} */
const otelListener = (/** @type {any} */ api, options = {}) => {
  check('the first argument', api, ['the module @opentelemetry/api', () => Boolean(api?.metrics && api.trace)]);
  checkOptions(options, { prefixes: RULES.texts });
  const prefixes = (options.prefixes ?? []).toSorted((a, b) => b.length - a.length);
  /** @type {(name: string, kind: string) => object} */
  const labelsOf = (name, kind) => ({ 'plumeria.kind': kind, 'plumeria.prefix': prefixes.find((it) => name.startsWith(it)) ?? 'other' });
  instrumentsOf(api);

  /** @type {Listener} */
  const listener = (event) => {
    const instruments = instrumentsOf(api);
    if (event.type === 'state') return instruments.changes.add(1, { 'plumeria.change': event.change });
    const labels = labelsOf(event.name, event.kind);
    const isGranted = ['released', 'transferred', 'lost'].includes(event.outcome);
    if (isGranted) instruments.hold.record(event.hold / 1000, { ...labels, 'plumeria.outcome': event.outcome });
    instruments.wait.record(event.wait / 1000, { ...labels, 'plumeria.outcome': isGranted ? 'granted' : event.outcome });
  };
  listener.waiting = (name, kind) => {
    instrumentsOf(api);
    const span = api.trace.getTracer('plumeria').startSpan('plumeria.wait', { attributes: { 'plumeria.name': name, 'plumeria.kind': kind } });
    return (error) => {
      const isInUse = Object(error).code === 'ERR_PLUMERIA_LOCK_TIMEOUT' && !Object(error).unavailable;
      if (error !== undefined && !isInUse) span.setStatus({ code: ERROR, message: String(error) });
      span.end();
    };
  };
  /** @param {import('./lib/native.js').Client} client */
  const attach = (client) => {
    clients.set(client, { listener, labelsOf });
    return () => clients.delete(client);
  };
  return Object.defineProperty(listener, Symbol.for('plumeria.attach'), { value: attach });
};

module.exports = { otelListener };
