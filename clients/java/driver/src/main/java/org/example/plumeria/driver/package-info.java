/** The Java driver for the tests that all libraries share. */
@NullMarked
package org.example.plumeria.driver;

import org.jspecify.annotations.NullMarked;
