import type { Listener } from './index.js';

/**
 * Creates a listener that records metrics and spans with OpenTelemetry's global providers.
 *
 * @param api The `@opentelemetry/api` module.
 * @param options.prefixes Values for the `plumeria.prefix` attribute. Each acquisition is labelled with the longest
 *   prefix that matches its name, or `other`.
 */
export function otelListener(api: { metrics: object; trace: object }, options?: { prefixes?: readonly string[] }): Listener;
