/** The Java library's benchmark. */
@NullMarked
package org.example.plumeria.bench;

import org.jspecify.annotations.NullMarked;
