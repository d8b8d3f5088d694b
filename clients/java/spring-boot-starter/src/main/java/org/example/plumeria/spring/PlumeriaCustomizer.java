package org.example.plumeria.spring;

import org.example.plumeria.Builder;

/** A bean that customises the client's settings after the properties are applied, for example to set a revoke hook. */
@FunctionalInterface
public interface PlumeriaCustomizer {
    /**
     * Customises the settings.
     *
     * @param builder the client's builder
     */
    void customize(Builder builder);
}
