/** The driver for the tests of all libraries. */
@NullMarked
package org.example.plumeria.driver;

import org.jspecify.annotations.NullMarked;
