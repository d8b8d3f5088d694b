/** The benchmark of the library. */
@NullMarked
package org.example.plumeria.bench;

import org.jspecify.annotations.NullMarked;
