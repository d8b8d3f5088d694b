//! Builds a metrics page in the Prometheus text format, version 0.0.4.
//!
//! A metric family consists of a name, a type, a line of help text and its samples. docs/reference/metrics.md repeats
//! the help texts, and a test checks that they match.

use std::fmt::{self, Display, Write};

/// The media type of this format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// Declares [`Family`] constants, each with a kind, a name (without the application's prefix) and a help text.
#[macro_export]
macro_rules! families {
    ($($constant:ident: $kind:ident $name:literal $help:literal;)*) => {
        $(pub(crate) const $constant: $crate::metrics::Family =
            $crate::metrics::Family { name: $name, kind: $crate::metrics::Kind::$kind, help: $help };)*
    };
}

/// A metric with all its samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Family {
    /// Metric name, without the application's prefix.
    pub name: &'static str,
    /// Type of the metric.
    pub kind: Kind,
    /// One line of help text.
    pub help: &'static str,
}

/// The type of a metric.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only increases while the process runs.
    Counter,
    /// Can go up and down.
    Gauge,
    /// Counts the values up to each bound.
    Histogram,
}

impl Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        })
    }
}

/// A metrics page under construction.
#[derive(Debug)]
pub struct Page {
    /// Prefix of every metric name.
    prefix: &'static str,
    text: String,
}

impl Page {
    /// Starts an empty page whose metric names all begin with `prefix`.
    pub fn new(prefix: &'static str) -> Self {
        Page { prefix, text: String::new() }
    }

    /// Adds a family with one sample.
    pub fn value(&mut self, family: &Family, value: impl Display) {
        self.write_header(family);
        self.sample(family, format_args!(" {value}"));
    }

    /// Adds a family with a sample for each value of a label.
    pub fn labelled<L: Display, V: Display>(
        &mut self,
        family: &Family,
        label: &str,
        values: impl IntoIterator<Item = (L, V)>,
    ) {
        self.write_header(family);
        for (of, value) in values {
            self.sample(family, format_args!("{{{label}=\"{}\"}} {value}", escaped(&of.to_string())));
        }
    }

    /// Adds a family with a sample for each pair of values of two labels.
    pub fn with_two_labels<'a, V: Display>(
        &mut self,
        family: &Family,
        [first, second]: [&str; 2],
        values: impl IntoIterator<Item = ([&'a str; 2], V)>,
    ) {
        self.write_header(family);
        for (of, value) in values {
            let [one, other] = of.map(escaped);
            self.sample(family, format_args!("{{{first}=\"{one}\",{second}=\"{other}\"}} {value}"));
        }
    }

    /// Adds an info-style family, whose value is always 1 and whose labels carry the information.
    pub fn info(&mut self, family: &Family, labels: &[(&str, &str)]) {
        self.write_header(family);
        let labels: Vec<_> = labels.iter().map(|(label, text)| format!("{label}=\"{}\"", escaped(text))).collect();
        self.sample(family, format_args!("{{{}}} 1", labels.join(",")));
    }

    /// Adds a histogram. Each class is a bucket, given as its upper bound in seconds and its number of values. `count`
    /// also includes the values above the last bound.
    pub fn histogram(&mut self, family: &Family, classes: impl Iterator<Item = (f64, u64)>, count: u64, sum: f64) {
        self.write_header(family);
        let mut below = 0;
        for (bound, in_class) in classes {
            below += in_class;
            self.sample(family, format_args!("_bucket{{le=\"{bound}\"}} {below}"));
        }
        self.sample(family, format_args!("_bucket{{le=\"+Inf\"}} {count}"));
        self.sample(family, format_args!("_sum {sum}"));
        self.sample(family, format_args!("_count {count}"));
    }

    /// Returns the text of the page.
    pub fn text(self) -> String {
        self.text
    }

    fn write_header(&mut self, family: &Family) {
        let Family { name, kind, help } = family;
        let prefix = self.prefix;
        self.line(format_args!("# HELP {prefix}_{name} {help}"));
        self.line(format_args!("# TYPE {prefix}_{name} {kind}"));
    }

    /// Adds a sample. `rest` is the text that follows the family name.
    fn sample(&mut self, family: &Family, rest: fmt::Arguments<'_>) {
        let prefix = self.prefix;
        self.line(format_args!("{prefix}_{}{rest}", family.name));
    }

    fn line(&mut self, line: fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("writing to a string cannot fail");
    }
}

fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn family(kind: Kind) -> Family {
        Family { name: "b", kind, help: "What it is." }
    }

    #[test]
    fn a_page_has_help_type_and_samples_for_each_family() {
        let mut page = Page::new("a");
        page.value(&family(Kind::Counter), 7);
        page.labelled(&family(Kind::Gauge), "member", [(2, 0.5)]);
        page.info(&family(Kind::Gauge), &[("name", "a \"b\"\\\n"), ("mode", "nvm")]);
        assert_eq!(
            page.text(),
            "# HELP a_b What it is.\n# TYPE a_b counter\na_b 7\n\
             # HELP a_b What it is.\n# TYPE a_b gauge\na_b{member=\"2\"} 0.5\n\
             # HELP a_b What it is.\n# TYPE a_b gauge\na_b{name=\"a \\\"b\\\"\\\\\\n\",mode=\"nvm\"} 1\n"
        );
    }

    #[test]
    fn each_class_of_a_histogram_includes_all_smaller_values() {
        let mut page = Page::new("a");
        page.histogram(&family(Kind::Histogram), [(0.001, 2), (0.5, 3)].into_iter(), 6, 9.25);
        assert_eq!(
            page.text().lines().skip(2).collect::<Vec<_>>(),
            [
                "a_b_bucket{le=\"0.001\"} 2",
                "a_b_bucket{le=\"0.5\"} 5",
                "a_b_bucket{le=\"+Inf\"} 6",
                "a_b_sum 9.25",
                "a_b_count 6"
            ]
        );
    }
}
