//! Runs the samples in `spec/pem.txt`, which the Go and Java libraries also read.

use crate::{Tls, TlsFiles, pem};

const SPEC: &str = include_str!("../../../../spec/pem.txt");

/// Decodes the escapes in one field of a row.
fn unescaped(field: &str) -> Vec<u8> {
    if field == "nothing" {
        return Vec::new();
    }
    let mut parts = field.split('%');
    let mut bytes = parts.next().expect("a first part").as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        bytes.push(u8::from_str_radix(digits, 16).expect("two hexadecimal digits"));
        bytes.extend_from_slice(rest.as_bytes());
    }
    bytes
}

fn edited(text: &str, from: &str, to: &str) -> Vec<u8> {
    if to == "UTF-16" {
        return format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    }
    let from = String::from_utf8(unescaped(from)).expect("text");
    let kept: Vec<&[u8]> = text.split(from.as_str()).map(str::as_bytes).collect();
    assert!(kept.len() > 1, "the sample does not contain {from:?}");
    kept.join(unescaped(to).as_slice())
}

/// Returns the error that a client with these files gets, if any.
fn problem(certificate: &[u8], key: &[u8], authority: &[u8]) -> Option<String> {
    let dir = tempfile::tempdir().expect("a directory");
    let written = |name: &str, bytes: &[u8]| {
        let path = dir.path().join(name);
        std::fs::write(&path, bytes).expect("written");
        path
    };
    let files = TlsFiles {
        certificate: written("it.crt", certificate),
        key: written("it.key", key),
        authority: written("ca.crt", authority),
        cluster: "plumeria".into(),
    };
    Tls::client(files).err().map(|error| error.to_string())
}

#[test]
fn pem_files_are_accepted_and_rejected_as_specified() {
    let mut paragraphs = SPEC.rsplit("\n\n");
    let key = paragraphs.next().expect("the key");
    let certificate = format!("{}\n", paragraphs.next().expect("the certificate"));
    let original = certificate.as_bytes();

    for row in SPEC.lines().filter(|line| line.starts_with("certificate | ") || line.starts_with("key | ")) {
        let fields: Vec<&str> = row.split(" | ").collect();
        let [kind, expected, from, to] = fields[..] else { panic!("a row has four fields: {row}") };
        let judge = |problem: Option<String>| match problem {
            None => assert_eq!(expected, "valid", "{row}"),
            Some(problem) => assert!(expected != "valid" && problem.contains(expected), "{row}\n{problem}"),
        };
        if kind == "key" {
            judge(problem(original, &edited(key, from, to), original));
            continue;
        }
        let copy = edited(&certificate, from, to);
        for file in [[original, copy.as_slice()].concat(), [copy.as_slice(), original].concat()] {
            judge(problem(&file, key.as_bytes(), original));
            judge(problem(original, key.as_bytes(), &file));
            if expected == "valid" {
                assert_eq!(pem::certificates(file).map(|found| found.len()), Ok(2), "{row}");
            }
        }
    }
}
