package org.example.plumeria.wire;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.math.BigInteger;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.interfaces.RSAKey;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Optional;

/** Reads private keys in PKCS #8, PKCS #1 and SEC1 format. The JDK itself reads only PKCS #8. */
final class PrivateKeys {
    /** Members reject shorter keys, which would only show up as a failed handshake. */
    private static final int RSA_BITS_MIN = 2048;

    private static final int SEQUENCE = 0x30;
    private static final int OCTET_STRING = 0x04;
    private static final byte[] VERSION_0 = {0x02, 0x01, 0x00};
    /** In DER, if the first length byte has this bit set, it gives the number of length bytes that follow. */
    private static final int LONG_LENGTH = 0x80;

    private PrivateKeys() {}

    /** Returns the first key in the PEM text, or empty if it does not match {@code certified}. */
    static Optional<PrivateKey> read(String text, PublicKey certified) throws IOException {
        PemSection section = PemSection.allOf(text).stream()
                .filter(found -> found.label().endsWith("PRIVATE KEY"))
                .findFirst()
                .orElseThrow(() -> new IOException("the file contains no private key in PEM format"));
        String label = section.label();
        if (label.startsWith("ENCRYPTED") || section.body().contains("ENCRYPTED")) {
            throw section.problem("the private key is encrypted; decrypt it with 'openssl pkey'");
        }
        byte[] pkcs8 = switch (label) {
            case "PRIVATE KEY" -> section.decode();
            case "RSA PRIVATE KEY", "EC PRIVATE KEY" -> toPkcs8(section.decode(), certified);
            default -> throw section.problem("the format '" + label + "' is not supported; convert it to PKCS #8");
        };
        if (certified instanceof RSAKey rsa && rsa.getModulus().bitLength() < RSA_BITS_MIN) {
            throw new IOException("this type of private key is not supported; use RSA with at least " + RSA_BITS_MIN
                    + " bits, ECDSA with P-256 or P-384, or Ed25519");
        }
        try {
            PrivateKey key =
                    KeyFactory.getInstance(certified.getAlgorithm()).generatePrivate(new PKCS8EncodedKeySpec(pkcs8));
            return isKeyPair(key, certified) ? Optional.of(key) : Optional.empty();
        } catch (GeneralSecurityException e) {
            // The key is damaged, or of a different type.
            return Optional.empty();
        }
    }

    /**
     * PKCS #8 wraps a key in the older formats together with its algorithm and curve (RFC 5208). Those are the first
     * element of the public key's encoding (RFC 5280).
     */
    private static byte[] toPkcs8(byte[] key, PublicKey certified) {
        byte[] publicKey = certified.getEncoded();
        int algorithm = contentStart(publicKey, 0);
        byte[] identifier = Arrays.copyOfRange(publicKey, algorithm, elementEnd(publicKey, algorithm));
        return element(SEQUENCE, VERSION_0, identifier, element(OCTET_STRING, key));
    }

    /** Returns the offset after the tag and length of the DER element that starts at {@code start}. */
    private static int contentStart(byte[] der, int start) {
        int first = Byte.toUnsignedInt(der[start + 1]);
        return start + 2 + Math.max(first - LONG_LENGTH, 0);
    }

    private static int elementEnd(byte[] der, int start) {
        int content = contentStart(der, start);
        int lengthStart = content == start + 2 ? start + 1 : start + 2;
        return content + new BigInteger(1, der, lengthStart, content - lengthStart).intValue();
    }

    /** Encodes a DER element whose content consists of the parts. */
    private static byte[] element(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        out.write(tag);
        int lengthBytes = Math.max(Math.ceilDiv(BigInteger.valueOf(length).bitLength(), Byte.SIZE), 1);
        if (length >= LONG_LENGTH) {
            out.write(LONG_LENGTH + lengthBytes);
        }
        for (int i = lengthBytes - 1; i >= 0; i--) {
            out.write(length >> (i * Byte.SIZE));
        }
        for (byte[] part : parts) {
            out.writeBytes(part);
        }
        return out.toByteArray();
    }

    private static boolean isKeyPair(PrivateKey key, PublicKey certified) throws GeneralSecurityException {
        if (key instanceof RSAKey own && certified instanceof RSAKey other) {
            return own.getModulus().equals(other.getModulus());
        }
        Signature signature =
                Signature.getInstance(key.getAlgorithm().equals("EC") ? "SHA256withECDSA" : key.getAlgorithm());
        signature.initSign(key);
        signature.update((byte) 0);
        byte[] signed = signature.sign();
        signature.initVerify(certified);
        signature.update((byte) 0);
        return signature.verify(signed);
    }
}
