import org.jspecify.annotations.NullMarked;

/** Java client for the Plumeria lock service. Start with {@link org.example.plumeria.Plumeria}. */
@NullMarked
module org.example.plumeria {
    requires static org.jspecify;
    requires transitive java.sql;

    exports org.example.plumeria;

    uses org.example.plumeria.TransactionProbe;
}
