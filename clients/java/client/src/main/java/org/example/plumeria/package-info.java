/**
 * Java client for the Plumeria lock service. Start with {@link org.example.plumeria.Plumeria}.
 *
 * <p>All objects are thread-safe unless documented otherwise. Rule numbers such as C3 refer to
 * docs/clients/contract.md, and those such as L9 to docs/internals/client-protocol.md.
 */
@NullMarked
package org.example.plumeria;

import org.jspecify.annotations.NullMarked;
