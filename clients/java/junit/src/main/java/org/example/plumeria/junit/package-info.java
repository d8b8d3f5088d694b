/** A temporary cluster for JUnit tests. */
@NullMarked
package org.example.plumeria.junit;

import org.jspecify.annotations.NullMarked;
