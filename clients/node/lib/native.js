// Loads the native module. native.d.ts declares it.
'use strict';

try {
  // @ts-expect-error: The build adds this file.
  module.exports = require('../plumeria.node');
} catch (cause) {
  throw new Error(
    `plumeria: the native module does not load on ${process.platform} ${process.arch}. ` +
      'Build the package for this system with clients/node/pack.',
    { cause },
  );
}
