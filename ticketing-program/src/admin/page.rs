//! Prometheus' text format.

use std::fmt::{Display, Write as _};

use ticketing_proto::histogram::Histogram;

/// Writes metrics in Prometheus' text format. Names, help and label values are not escaped.
#[derive(Default, Debug)]
pub struct Page(pub(super) String);

impl Page {
    /// Writes a counter with one sample per label value.
    pub fn counters(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (&'static str, u64)>,
    ) {
        self.head(name, "counter", help);
        for (value, count) in values {
            self.sample(name, &format!("{{{label}=\"{value}\"}}"), count);
        }
    }

    /// Writes a gauge with one sample per label value.
    pub fn gauges<T: Display>(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (impl Display, T)>,
    ) {
        self.head(name, "gauge", help);
        for (value, number) in values {
            self.sample(name, &format!("{{{label}=\"{value}\"}}"), number);
        }
    }

    /// Writes a counter.
    pub fn counter(&mut self, name: &str, help: &str, count: impl Display) {
        self.head(name, "counter", help);
        self.sample(name, "", count);
    }

    /// Writes a gauge.
    pub fn gauge(&mut self, name: &str, help: &str, number: impl Display) {
        self.head(name, "gauge", help);
        self.sample(name, "", number);
    }

    /// Writes a histogram.
    pub fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.head(name, "histogram", help);
        let mut total = 0;
        for (end, count) in histogram.buckets() {
            total += count;
            let end = end.map_or_else(|| "+Inf".to_owned(), |end| end.to_string());
            self.sample(&format!("{name}_bucket"), &format!("{{le=\"{end}\"}}"), total);
        }
        self.sample(&format!("{name}_sum"), "", histogram.sum());
        self.sample(&format!("{name}_count"), "", total);
    }

    pub(super) fn head(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub(super) fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }
}
