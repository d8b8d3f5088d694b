/** A throw-away cluster for tests with JUnit. */
@NullMarked
package org.example.plumeria.junit;

import org.jspecify.annotations.NullMarked;
