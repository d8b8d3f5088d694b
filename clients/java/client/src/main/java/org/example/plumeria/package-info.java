/**
 * Client of the Plumeria lock service. Begin with {@link org.example.plumeria.Plumeria}.
 *
 * <p>All objects are safe for concurrent use, unless their description says otherwise. Numbers such as C3 refer
 * to docs/clients/contract.md, and numbers such as L9 to docs/internals/client-protocol.md.
 */
@NullMarked
package org.example.plumeria;

import org.jspecify.annotations.NullMarked;
