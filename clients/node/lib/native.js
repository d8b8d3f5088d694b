// Loads the native module. native.d.ts declares it.
'use strict';

try {
  // @ts-expect-error: The build adds this file.
  module.exports = require('../plumeria.node');
} catch (cause) {
  throw new Error(
    `plumeria: the native module does not load on ${process.platform} ${process.arch}. ` +
      'It needs Linux with glibc. A bundler must copy the file plumeria.node, or treat the package as external.',
    { cause },
  );
}
