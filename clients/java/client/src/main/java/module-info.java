import org.jspecify.annotations.NullMarked;

/** Client of the Plumeria lock service. Begin with {@link org.example.plumeria.Plumeria}. */
@NullMarked
module org.example.plumeria {
    requires static org.jspecify;
    requires transitive java.sql;

    exports org.example.plumeria;

    uses org.example.plumeria.TransactionProbe;
}
