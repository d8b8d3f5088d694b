// Loads the native module, which is declared in native.d.ts.
'use strict';

/** Returns the suffix of the package that contains the native module for this platform. */
function platform() {
  const name = `${process.platform}-${process.arch}`;
  if (process.platform !== 'linux') return name;
  // Reading the file is faster than generating a diagnostic report, which can block on DNS.
  try {
    const libraries = require('node:fs').readFileSync('/proc/self/maps', 'latin1');
    return /\/ld-musl-|-musl\/libc\.so/.test(libraries) ? `${name}-musl` : `${name}-gnu`;
  } catch {
    return Object(process.report.getReport()).header.glibcVersionRuntime ? `${name}-gnu` : `${name}-musl`;
  }
}

// Bundlers only resolve literal module names, and only tolerate a missing module inside a `try`.
function load() {
  const name = platform();
  let cause;
  try {
    // @ts-expect-error: Only the package for an installation from a file has it.
    if (name === 'linux-x64-gnu') return require('../native/linux-x64-gnu/plumeria.node');
    // @ts-expect-error: Only the package for an installation from a file has it.
    if (name === 'linux-x64-musl') return require('../native/linux-x64-musl/plumeria.node');
    // @ts-expect-error: Only the package for an installation from a file has it.
    if (name === 'linux-arm64-gnu') return require('../native/linux-arm64-gnu/plumeria.node');
    // @ts-expect-error: Only the package for an installation from a file has it.
    if (name === 'linux-arm64-musl') return require('../native/linux-arm64-musl/plumeria.node');
  } catch (error) {
    cause = error;
  }
  try {
    // @ts-expect-error: An optional dependency.
    if (name === 'linux-x64-gnu') return require('plumeria-linux-x64-gnu');
    // @ts-expect-error: An optional dependency.
    if (name === 'linux-x64-musl') return require('plumeria-linux-x64-musl');
    // @ts-expect-error: An optional dependency.
    if (name === 'linux-arm64-gnu') return require('plumeria-linux-arm64-gnu');
    // @ts-expect-error: An optional dependency.
    if (name === 'linux-arm64-musl') return require('plumeria-linux-arm64-musl');
  } catch (error) {
    cause = new AggregateError([cause, error]);
  }
  try {
    // @ts-expect-error: Only a build from a checkout has this file.
    return require('../plumeria.node');
  } catch (error) {
    if (cause) {
      throw new Error(
        `plumeria: cannot load the native module for ${name}. Install the optional dependency plumeria-${name} at the same ` +
          'version as plumeria, if you installed that from a registry. ' +
          'A bundler must copy the file plumeria.node, or treat the package as external.',
        // eslint-disable-next-line preserve-caught-error -- The rule does not look into the AggregateError.
        { cause: new AggregateError([cause, error]) },
      );
    }
    cause = error;
  }
  const remedy =
    process.platform === 'win32' ? 'Use WSL or the HTTP API.' : 'Build the package with clients/node/pack in a checkout.';
  throw new Error(`plumeria: there is no native module for ${name}, only for Linux on x64 and arm64. ${remedy}`, { cause });
}

module.exports = load();
