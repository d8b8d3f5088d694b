package org.example.plumeria.spring;

import org.example.plumeria.Builder;

/** A bean of this type changes the client's settings after the properties, for example to set a revoke hook. */
@FunctionalInterface
public interface PlumeriaCustomizer {
    /**
     * Changes the settings.
     *
     * @param builder the builder of the client
     */
    void customize(Builder builder);
}
