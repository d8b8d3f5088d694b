//! Certificates and private keys in PEM files.
//!
//! The parser accepts indented text, any kind of line ending, comments in any encoding, and files that were
//! concatenated without a newline between them. It never skips a damaged section, because the server would then reject
//! all clients of the missing CA without any error pointing to the file. `spec/pem.txt` contains the samples on which
//! all clients agree.

use std::ops::Range;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::input::{find_character, line_of};
use crate::secret::can_be_secret;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

/// A part of a file between a BEGIN line and its END line.
struct Section {
    label: String,
    /// Line number of the BEGIN line.
    line: usize,
    /// The body, with whitespace removed.
    body: String,
}

/// Returns all certificates in a file, each with the line number where it starts.
pub(crate) fn certificates(bytes: Vec<u8>) -> Result<Vec<(usize, CertificateDer<'static>)>, String> {
    let sections = sections(bytes)?;
    if let Some(trusted) = sections.iter().find(|section| section.label == "TRUSTED CERTIFICATE") {
        let line = trusted.line;
        return Err(format!(
            "line {line}: this certificate is in an OpenSSL-specific format; convert it with openssl x509"
        ));
    }

    // The file may have other sections, such as the private key.
    let mut found = Vec::new();
    for section in &sections {
        if matches!(&*section.label, "CERTIFICATE" | "X509 CERTIFICATE") {
            let pem = section.pem("CERTIFICATE");
            let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| section.damaged_error())?;
            found.push((section.line, certificate));
        }
    }
    if found.is_empty() {
        return Err(format!("no certificate in PEM format; {}", describe_content(&sections)));
    }
    Ok(found)
}

/// Returns the first private key in a file.
pub(crate) fn private_key(bytes: Vec<u8>) -> Result<PrivateKeyDer<'static>, String> {
    let sections = sections(bytes)?;
    let Some(key) = sections.iter().find(|section| section.label.ends_with("PRIVATE KEY")) else {
        return Err(format!("no private key in PEM format; {}", describe_content(&sections)));
    };
    let line = key.line;
    if key.label.starts_with("ENCRYPTED") || key.body.contains("ENCRYPTED") {
        return Err(format!("line {line}: the private key is encrypted; decrypt it with openssl pkey"));
    }
    if !matches!(&*key.label, "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY") {
        return Err(format!("line {line}: the format '{}' is not supported; convert it to PKCS #8", key.label));
    }
    PrivateKeyDer::from_pem_slice(key.pem(&key.label).as_bytes()).map_err(|_| key.damaged_error())
}

impl Section {
    /// Returns the section in the standard layout, with this label, for the rustls parser.
    fn pem(&self, label: &str) -> String {
        format!("{BEGIN}{label}{DASHES}\n{}\n-----END {label}{DASHES}\n", self.body)
    }

    /// Returns the error for a section that this parser rejects.
    fn damaged_error(&self) -> String {
        let is_base_64 = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
        let problem = match find_character(&self.body, |c| !is_base_64(c)) {
            Some(position) => format!("it contains {position}, which is not base64"),
            None => "its base64 text is incomplete; copy the whole file again".into(),
        };
        format!("line {}: the {} that begins on this line is damaged: {problem}", self.line, self.label.to_lowercase())
    }
}

/// Splits a file into its sections, and ignores the text between them. A section without its BEGIN or END line is an
/// error.
fn sections(mut bytes: Vec<u8>) -> Result<Vec<Section>, String> {
    // The beginning of a binary file: an ASN.1 sequence whose length field has at least two bytes.
    if matches!(bytes[..], [0x30, 0x80..=0xff, ..]) {
        return Err("the file is binary (DER or PKCS #12); convert it to PEM with openssl".into());
    }
    // Dropping zero bytes turns a UTF-16 section into ASCII, even if the rest of the file has another encoding.
    bytes.retain(|byte| *byte != 0);
    // Invalid bytes matter only inside a section, which then counts as damaged.
    let text = String::from_utf8_lossy(&bytes);
    // In secrets that come from JSON or an environment variable, a newline can appear as the two characters `\n`.
    let text = text.replace("\\r", "").replace("\\n", "\n");

    let mut sections = Vec::new();
    let mut from = 0;
    while let Some(distance) = text[from..].find(BEGIN) {
        let begin = from + distance;
        check_between_sections(&text, from..begin)?;
        let (section, end) = section_at(&text, begin)?;
        sections.push(section);
        from = end;
    }
    check_between_sections(&text, from..text.len())?;
    Ok(sections)
}

/// Parses the section whose BEGIN line starts at the offset `begin`. Also returns the offset after its END line.
fn section_at(text: &str, begin: usize) -> Result<(Section, usize), String> {
    let line = line_of(text.as_bytes(), begin);

    // Errors echo the label. If its closing dashes are missing, the label of a one-line file would include the key.
    let (label, rest) = match text[begin + BEGIN.len()..].split_once(DASHES) {
        Some((label, rest)) if !label.contains('\n') && !can_be_secret(label) => (label, rest),
        _ => return Err(format!("line {line}: the BEGIN line does not end with '{DASHES}'")),
    };

    // An END line after another BEGIN line belongs to that later section.
    let end_line = format!("{END}{label}{DASHES}");
    let (body, rest) = match rest.split_once(&*end_line) {
        Some((body, rest)) if !body.contains(BEGIN) => (body, rest),
        _ => {
            let kind = label.to_lowercase();
            return Err(format!(
                "line {line}: the {kind} that begins on this line has no END line; copy the whole file"
            ));
        }
    };

    let body = body.chars().filter(|c| !c.is_whitespace() && *c != '\u{feff}').collect();
    Ok((Section { label: label.to_owned(), line, body }, text.len() - rest.len()))
}

/// Rejects fragments of a section in the text between sections.
fn check_between_sections(text: &str, part: Range<usize>) -> Result<(), String> {
    let outside = &text[part.clone()];
    if let Some(at) = outside.find(END) {
        let line = line_of(text.as_bytes(), part.start + at);
        return Err(format!("line {line}: this END line has no matching '-----BEGIN' line; copy the whole file"));
    }
    if let Some(index) = outside.lines().position(begins_certificate) {
        let line = line_of(text.as_bytes(), part.start) + index;
        return Err(format!(
            "line {line}: this certificate or key is outside any section; repair its BEGIN and END lines"
        ));
    }
    Ok(())
}

/// Returns whether this is the first line of a certificate's body. "MII" encodes the start of an ASN.1 sequence of at
/// least 256 bytes.
fn begins_certificate(line: &str) -> bool {
    const LINE_CHARACTERS: usize = 64;
    let line = line.trim_start_matches([' ', '\t']);
    let encoded = line.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"+/".contains(byte));
    line.starts_with("MII") && encoded.count() >= LINE_CHARACTERS
}

/// Describes the content of a file that lacks the expected section, for an error.
fn describe_content(sections: &[Section]) -> String {
    match sections {
        [] => "the file has no '-----BEGIN' line".into(),
        [section, ..] => format!("the file contains a {}", section.label.to_lowercase()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CERTIFICATE: &str = "-----BEGIN CERTIFICATE-----\nMAAB\nAgME\n-----END CERTIFICATE-----\n";

    fn count(text: &str) -> Result<usize, String> {
        certificates(text.into()).map(|found| found.len())
    }

    #[test]
    fn every_certificate_is_read_however_the_file_was_saved() {
        let two = CERTIFICATE.repeat(2);
        let joined = format!("{}{CERTIFICATE}", CERTIFICATE.trim_end());
        let with_marks = format!("\u{feff}{CERTIFICATE}").repeat(2);
        let comments = format!("Bag Attributes\n  friendlyName: a\n{CERTIFICATE}\n# the old one\n{CERTIFICATE}");
        for text in [
            two.replace('\n', "\r\n"),
            two.replace('\n', "\r"),
            two.replace('\n', "\\n"),
            two.replace('\n', " \n    "),
            joined,
            with_marks,
            comments,
        ] {
            assert_eq!(count(&text), Ok(2), "{text}");
        }
    }

    #[test]
    fn a_file_may_be_in_utf_16() {
        let file = format!("\u{feff}{CERTIFICATE}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(certificates(file), certificates(CERTIFICATE.into()));
    }

    #[test]
    fn comments_may_be_in_latin_1() {
        let file = [b"# Autorit\xe9\n", CERTIFICATE.as_bytes()].concat();
        assert_eq!(certificates(file).map(|found| found[0].0), Ok(2));
    }

    #[test]
    fn a_damaged_file_is_rejected_with_the_position_and_the_cause() {
        for (text, expected) in [
            (String::new(), "no certificate in PEM format; the file has no '-----BEGIN' line"),
            (
                format!("{CERTIFICATE}-----BEGIN CERTIFICATE-----\nMAAB\n"),
                "line 5: the certificate that begins on this line has no END",
            ),
            (CERTIFICATE.replace("-----END CERTIFICATE-----\n", "").repeat(2), "line 1: the certificate that begins"),
            (
                CERTIFICATE.replace("AgME", "Ag*E"),
                "line 1: the certificate that begins on this line is damaged: it contains '*'",
            ),
            (
                CERTIFICATE.repeat(2).replacen("-----BEGIN CERTIFICATE-----\n", "", 1),
                "line 3: this END line has no matching",
            ),
            (format!("{CERTIFICATE}{}", &CERTIFICATE[1..]), "line 8: this END line has no matching"),
            (
                CERTIFICATE.replace("AgME", "AgMEA"),
                "is damaged: its base64 text is incomplete; copy the whole file \
                 again",
            ),
            (CERTIFICATE.replace("CERTIFICATE-----\nM", "CERTIFICATE--\nM"), "line 1: the BEGIN line does not end"),
            (CERTIFICATE.replace("CERTIFICATE", "TRUSTED CERTIFICATE"), "an OpenSSL-specific format"),
            (CERTIFICATE.replace("CERTIFICATE", "RSA PRIVATE KEY"), "the file contains a rsa private key"),
        ] {
            let line = count(&text).expect_err("refused");
            assert!(line.contains(expected) && !line.contains('\n'), "wanted: {expected}\n{line}");
        }
        assert!(certificates(vec![0x30, 0x82, 1, 2]).expect_err("refused").contains("convert it to PEM"));
    }

    #[test]
    fn an_unusable_private_key_is_rejected_with_the_cause() {
        let key = |label: &str| CERTIFICATE.replace("CERTIFICATE", label);
        for (text, expected) in [
            (key("CERTIFICATE"), "no private key in PEM format; the file contains a certificate"),
            (key("ENCRYPTED PRIVATE KEY"), "line 1: the private key is encrypted"),
            (
                key("RSA PRIVATE KEY").replace("MAAB", "Proc-Type: 4,ENCRYPTED\n\nMAAB"),
                "line 1: the private key is encrypted",
            ),
            (
                format!("{BEGIN}PRIVATE KEY {} {END}PRIVATE KEY{DASHES}", "aB".repeat(32)),
                "line 1: the BEGIN line does not",
            ),
            (key("OPENSSH PRIVATE KEY"), "the format 'OPENSSH PRIVATE KEY' is not supported"),
        ] {
            let line = private_key(text.into()).expect_err("refused");
            assert!(line.contains(expected), "wanted: {expected}\n{line}");
        }
        let with_parameters = format!("{}{}", key("EC PARAMETERS"), key("EC PRIVATE KEY"));
        private_key(with_parameters.into()).expect("the key after the parameters");
    }
}
