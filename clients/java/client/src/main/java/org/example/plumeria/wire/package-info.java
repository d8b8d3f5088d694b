/**
 * Internal: the wire format described in docs/internals/client-protocol.md. The module does not export this package.
 */
@NullMarked
package org.example.plumeria.wire;

import org.jspecify.annotations.NullMarked;
