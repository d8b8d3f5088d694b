package org.example.plumeria.wire;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.nio.file.AccessDeniedException;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.cert.CertificateException;
import java.security.cert.CertificateExpiredException;
import java.security.cert.CertificateFactory;
import java.security.cert.CertificateNotYetValidException;
import java.security.cert.X509Certificate;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.function.Supplier;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;
import org.jspecify.annotations.Nullable;

/** A client's TLS files. They are reread for each connection, and damaged files never replace working ones. */
public final class PemFiles implements Supplier<SSLContext> {
    private static final List<String> NAMES =
            List.of("the TLS certificate (LOCK_TLS_CERT)", "the TLS key (LOCK_TLS_KEY)", "the TLS CA (LOCK_TLS_CA)");
    private static final String DAMAGED_MESSAGE =
            "this certificate is damaged or unsupported; replace it with a fresh copy, or remove it";

    /** Either a file, or text from the credentials with a description in place of the path. */
    public record Part(Path path, @Nullable String text) {
        private String read() throws IOException {
            // Unlike Files.readString, this accepts comments in any encoding.
            return text != null ? text : new String(Files.readAllBytes(path), UTF_8);
        }

        @Override
        public String toString() {
            return path.toString();
        }
    }

    private final List<Part> parts;
    private volatile SSLContext last;
    private volatile List<String> lastTexts = List.of();
    /** Expiry time of the current certificate, kept until the client has logged that it expired. */
    private volatile Instant unreportedExpiry = Instant.MAX;

    /** Reads the files, or throws an {@link IllegalArgumentException} that identifies the unusable one. */
    public PemFiles(Path certificate, Path key, Path authority) {
        this(List.of(new Part(certificate, null), new Part(key, null), new Part(authority, null)));
    }

    /** Reads the certificate, the key and the CA, given in that order. */
    public PemFiles(List<Part> parts) {
        this.parts = parts;
        for (int i = 0; i < parts.size(); i++) {
            // An exception from reading the file would reveal the path, even when wrapped as a cause.
            Path path = parts.get(i).path();
            if (Secrets.looksLikeSecret(path.toString()) && !Files.exists(path)) {
                throw new IllegalArgumentException(
                        NAMES.get(i) + " is not an existing file; set it to the file's path, not its content");
            }
        }
        last = read(parts);
    }

    @Override
    public SSLContext get() {
        try {
            // Parsing and checking the key every time would slow down each dial.
            List<String> texts = new ArrayList<>();
            for (Part part : parts) {
                texts.add(part.read());
            }
            if (!texts.equals(lastTexts)) {
                last = read(parts);
                unreportedExpiry = certificates(parts.get(0))[0].getNotAfter().toInstant();
                lastTexts = texts;
            }
        } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
            System.getLogger("org.example.plumeria")
                    .log(
                            System.Logger.Level.WARNING,
                            "cannot reload the TLS files, so the client uses the previous ones until you fix them",
                            e);
        }
        Instant end = unreportedExpiry;
        if (Instant.now().isAfter(end)) {
            unreportedExpiry = Instant.MAX;
            String line = "this client's certificate expired at " + end + ", so new connections fail; renew it";
            System.getLogger("org.example.plumeria").log(System.Logger.Level.WARNING, line);
        }
        return last;
    }

    private static SSLContext read(List<Part> parts) {
        Part file = parts.get(0);
        try {
            KeyStore own = emptyStore();
            X509Certificate[] chain = certificates(file);
            chain[0].checkValidity();
            file = parts.get(1);
            PrivateKey key = PrivateKeys.read(file.read(), chain[0].getPublicKey())
                    .orElseThrow(() -> new IOException("the key does not match the certificate " + parts.get(0)));
            own.setKeyEntry("client", key, new char[0], chain);
            KeyManagerFactory identity = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
            identity.init(own, new char[0]);

            file = parts.get(2);
            KeyStore authorities = emptyStore();
            for (X509Certificate authority : certificates(file)) {
                authorities.setCertificateEntry("ca" + authorities.size(), authority);
            }
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            trust.init(authorities);
            SSLContext context = SSLContext.getInstance("TLSv1.3");
            context.init(identity.getKeyManagers(), trust.getTrustManagers(), null);
            return context;
        } catch (IOException | GeneralSecurityException | IllegalArgumentException e) {
            throw new IllegalArgumentException("cannot use the TLS file " + file + ": " + problem(e), e);
        }
    }

    /** The JDK's messages mention its own classes, or merely repeat the path. */
    private static String problem(Exception error) {
        return switch (error) {
            case NoSuchFileException _ -> "the file does not exist";
            case AccessDeniedException _ -> "permission denied";
            case CertificateExpiredException _ -> "the certificate has expired; renew it";
            case CertificateNotYetValidException _ -> "the certificate is not valid yet; check the system clock";
            case IOException _ -> String.valueOf(error.getMessage());
            default -> "the file is damaged or in an unsupported format";
        };
    }

    /** This key store type does not derive a key from the password, which would be slow. */
    private static KeyStore emptyStore() throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance("JKS");
        store.load(null, null);
        return store;
    }

    /** The file may also contain other sections, such as the private key. */
    static X509Certificate[] certificates(Part file) throws IOException, GeneralSecurityException {
        List<X509Certificate> found = new ArrayList<>();
        for (PemSection section : PemSection.allOf(file.read())) {
            switch (section.label()) {
                case "CERTIFICATE", "X509 CERTIFICATE" -> found.add(certificate(section));
                case "TRUSTED CERTIFICATE" ->
                    throw section.problem(
                            "this certificate is in an OpenSSL-specific format; convert it with 'openssl x509'");
                default -> {}
            }
        }
        if (found.isEmpty()) {
            throw new IOException("the file contains no certificate in PEM format");
        }
        return found.toArray(X509Certificate[]::new);
    }

    private static X509Certificate certificate(PemSection section) throws IOException, GeneralSecurityException {
        CertificateFactory factory = CertificateFactory.getInstance("X.509");
        ByteArrayInputStream bytes = new ByteArrayInputStream(section.decode());
        X509Certificate certificate;
        try {
            certificate = (X509Certificate) factory.generateCertificate(bytes);
        } catch (CertificateException e) {
            throw section.problem(DAMAGED_MESSAGE);
        }
        // The JDK ignores trailing bytes, such as those left by a duplicated line.
        if (bytes.available() > 0) {
            throw section.problem(DAMAGED_MESSAGE);
        }
        return certificate;
    }
}
