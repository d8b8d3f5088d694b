//! Reads the `OTEL_*` variables that the SDK ignores, or does not parse as the OpenTelemetry specification says.
//!
//! According to that specification, an empty variable counts as unset, names are case-insensitive, and an invalid value
//! is logged and then treated as unset.

use std::ops::RangeInclusive;

use opentelemetry_sdk::trace::{BatchConfig, BatchConfigBuilder, Sampler};
use wire::input::{self, quoted};

/// Numeric variables that the SDK reads itself, but without reporting invalid values.
const NUMERIC_VARIABLES: [&str; 5] = [
    "OTEL_BSP_SCHEDULE_DELAY",
    "OTEL_BSP_EXPORT_TIMEOUT",
    "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT",
    "OTEL_SPAN_EVENT_COUNT_LIMIT",
    "OTEL_SPAN_LINK_COUNT_LIMIT",
];
/// Standard variables for traces that have no effect here, and why.
const UNSUPPORTED: [(&[&str], &str); 5] = [
    (
        &["OTEL_EXPORTER_OTLP_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_KEY"],
        "spans are sent over plain HTTP, so run a collector on this host",
    ),
    (&["OTEL_EXPORTER_OTLP_TIMEOUT"], "each request to the collector has a fixed timeout of 10 s"),
    (
        &[
            "OTEL_ATTRIBUTE_COUNT_LIMIT",
            "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT",
            "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT",
            "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT",
            "OTEL_LINK_ATTRIBUTE_COUNT_LIMIT",
        ],
        "this limit is not supported",
    ),
    (&["OTEL_PROPAGATORS", "OTEL_CONFIG_FILE", "OTEL_EXPERIMENTAL_CONFIG_FILE"], "it is not supported"),
    (&["OTEL_LOG_LEVEL"], "use RUST_LOG instead"),
];
/// Valid sizes for a queue or batch. The queue's memory, about 400 bytes per span, is allocated at startup.
const SIZES: RangeInclusive<usize> = 1..=1 << 20;
/// The specification's defaults, in spans.
const QUEUE_SPANS: usize = 2048;
const BATCH_SPANS: usize = 512;

/// The valid values of the variables, or their defaults.
pub(crate) struct Variables {
    /// Whether `OTEL_SDK_DISABLED` or `OTEL_TRACES_EXPORTER` turns tracing off.
    pub(crate) is_disabled: bool,
    pub(crate) service_name: Option<String>,
    pub(crate) sampler: Sampler,
    queue_spans: usize,
    batch_spans: usize,
    /// A warning for each invalid or unsupported value. They are kept here because the variables are read before
    /// logging starts.
    pub(crate) warnings: Vec<String>,
    /// A warning for each variable that specifies a collector. Hosts often set one for all their processes, and tracing
    /// every call slows a member down, so only the member's own setting turns tracing on.
    pub(crate) ignored_endpoints: Vec<String>,
}

impl Variables {
    pub(crate) fn from_environment() -> Variables {
        Variables::read(|name| input::variable(name).map(|value| value.to_string_lossy().into_owned()))
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Variables {
        let mut reader = Reader { variable, warnings: Vec::new() };
        for name in NUMERIC_VARIABLES {
            reader.parse(name, "a whole number", |text| text.parse::<u32>().ok());
        }
        for (names, reason) in UNSUPPORTED {
            let lines: Vec<String> = names.iter().flat_map(|name| reader.warnings_if_set(name, reason)).collect();
            reader.warnings.extend(lines);
        }
        for name in with_traces_variant("OTEL_EXPORTER_OTLP_PROTOCOL") {
            let expected = "http/protobuf, which is the only supported protocol";
            reader.parse(&name, expected, |text| (text == "http/protobuf").then_some(()));
        }
        let reason = "spans are sent only to the collector in the otlp-endpoint setting";
        let ignored_endpoints = reader.warnings_if_set("OTEL_EXPORTER_OTLP_ENDPOINT", reason);
        let is_disabled = reader.parse("OTEL_SDK_DISABLED", "true or false", |text| text.parse::<bool>().ok());
        let exporter = reader.parse("OTEL_TRACES_EXPORTER", "otlp or none", |text| {
            ["otlp", "none"].into_iter().find(|known| text.split(',').any(|name| name.trim() == *known))
        });
        let ratio = reader.parse("OTEL_TRACES_SAMPLER_ARG", "a number from 0 to 1", |text| {
            text.parse().ok().filter(|ratio| (0.0..=1.0).contains(ratio))
        });
        let samplers = "always_on, always_off or traceidratio, optionally prefixed with parentbased_";
        let sampler = reader.parse("OTEL_TRACES_SAMPLER", samplers, |name| sampler(name, ratio.unwrap_or(1.0)));
        Variables {
            is_disabled: is_disabled == Some(true) || exporter == Some("none"),
            service_name: (reader.variable)("OTEL_SERVICE_NAME"),
            sampler: sampler.unwrap_or(Sampler::AlwaysOn),
            queue_spans: reader.size("OTEL_BSP_MAX_QUEUE_SIZE").unwrap_or(QUEUE_SPANS),
            batch_spans: reader.size("OTEL_BSP_MAX_EXPORT_BATCH_SIZE").unwrap_or(BATCH_SPANS),
            warnings: reader.warnings,
            ignored_endpoints,
        }
    }

    pub(crate) fn batch_config(&self) -> BatchConfig {
        let config = BatchConfigBuilder::default().with_max_queue_size(self.queue_spans);
        config.with_max_export_batch_size(self.batch_spans).build()
    }
}

struct Reader<F> {
    variable: F,
    warnings: Vec<String>,
}

impl<F: Fn(&str) -> Option<String>> Reader<F> {
    /// Lowercases and parses a variable. Returns `None` if it is unset or invalid.
    fn parse<T>(&mut self, name: &str, expected: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        let text = (self.variable)(name)?;
        let value = parse(&text.to_ascii_lowercase());
        if value.is_none() {
            self.warnings.push(format!("ignoring {name}={}: it must be {expected}", quoted(&text)));
        }
        value
    }

    /// A warning for each form of the variable that is set. It omits the value, which can contain a password.
    fn warnings_if_set(&self, name: &str, reason: &str) -> Vec<String> {
        let set = with_traces_variant(name).filter(|name| (self.variable)(name).is_some());
        set.map(|name| format!("ignoring {name}: {reason}")).collect()
    }

    fn size(&mut self, name: &str) -> Option<usize> {
        let expected = format!("a number from {} to {}", SIZES.start(), SIZES.end());
        self.parse(name, &expected, |text| text.parse().ok().filter(|size| SIZES.contains(size)))
    }
}

/// Each exporter variable has a second form that applies only to traces.
fn with_traces_variant(name: &str) -> impl Iterator<Item = String> + use<> {
    let for_traces = name.strip_prefix("OTEL_EXPORTER_OTLP_").map(|rest| format!("OTEL_EXPORTER_OTLP_TRACES_{rest}"));
    std::iter::once(name.to_owned()).chain(for_traces)
}

fn sampler(name: &str, ratio: f64) -> Option<Sampler> {
    let below_parent = name.strip_prefix("parentbased_");
    let root = match below_parent.unwrap_or(name) {
        "always_on" => Sampler::AlwaysOn,
        "always_off" => Sampler::AlwaysOff,
        "traceidratio" => Sampler::TraceIdRatioBased(ratio),
        _ => return None,
    };
    Some(if below_parent.is_some() { Sampler::ParentBased(Box::new(root)) } else { root })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(values: &[(&str, &str)]) -> Variables {
        Variables::read(|wanted| values.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn sampler_names_are_case_insensitive_and_an_invalid_value_is_reported_and_ignored() {
        for (name, ratio, expected, warnings) in [
            ("ALWAYS_OFF", "1", "AlwaysOff", 0),
            ("TraceIdRatio", "0.5", "TraceIdRatioBased(0.5)", 0),
            ("traceidratio", "1%", "TraceIdRatioBased(1.0)", 1),
            ("parentbased_traceidratio", "50", "ParentBased(TraceIdRatioBased(1.0))", 1),
            ("on", "0.5", "AlwaysOn", 1),
        ] {
            let variables = read(&[("OTEL_TRACES_SAMPLER", name), ("OTEL_TRACES_SAMPLER_ARG", ratio)]);
            assert_eq!((&*format!("{:?}", variables.sampler), variables.warnings.len()), (expected, warnings));
        }
    }

    #[test]
    fn each_unsupported_variable_is_reported() {
        let variables = read(&[
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://me:toast@collector"),
            ("OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "5"),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc"),
            ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "http/protobuf"),
            ("OTEL_PROPAGATORS", "b3"),
        ]);
        let lines = [variables.ignored_endpoints, variables.warnings].concat();
        let names: Vec<_> = lines.iter().filter_map(|line| line.split([' ', ':', '=']).nth(1)).collect();
        let expected = [
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT",
            "OTEL_EXPORTER_OTLP_TRACES_TIMEOUT",
            "OTEL_PROPAGATORS",
            "OTEL_EXPORTER_OTLP_PROTOCOL",
        ];
        assert_eq!(names, expected);
        assert!(!lines.concat().contains("toast"));
    }

    #[test]
    fn only_the_values_of_the_specification_turn_tracing_off() {
        for (name, value, is_disabled) in [
            ("OTEL_SDK_DISABLED", "TRUE", true),
            ("OTEL_SDK_DISABLED", "1", false),
            ("OTEL_TRACES_EXPORTER", "None", true),
            ("OTEL_TRACES_EXPORTER", "zipkin", false),
        ] {
            assert_eq!(read(&[(name, value)]).is_disabled, is_disabled, "{name}={value}");
        }
    }
}
