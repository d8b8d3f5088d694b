import type { Listener } from './index.js';

/**
 * Makes a listener that records metrics and spans with the global providers of OpenTelemetry.
 *
 * @param api The module `@opentelemetry/api`.
 * @param options.prefixes Values of the attribute `plumeria.prefix`. A use gets the longest one with which its name
 *   begins, or else `other`.
 */
export function otelListener(api: { metrics: object; trace: object }, options?: { prefixes?: readonly string[] }): Listener;
