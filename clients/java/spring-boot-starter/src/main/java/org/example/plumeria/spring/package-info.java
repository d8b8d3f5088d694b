/** Plumeria for Spring Boot, Spring Integration and ShedLock. */
@NullMarked
package org.example.plumeria.spring;

import org.jspecify.annotations.NullMarked;
