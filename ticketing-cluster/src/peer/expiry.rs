//! The encodings of reports and surveys, which carry the expiry times of certificates at their end.

pub(super) mod report {
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use crate::order::Report;

    pub(crate) fn serialize<S: Serializer>(report: &Report, serializer: S) -> Result<S::Ok, S::Error> {
        (report, report.certificates).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Report, D::Error> {
        let (report, certificates) = Deserialize::deserialize(deserializer)?;
        Ok(Report { certificates, ..report })
    }
}

/// A survey is followed by one expiry for each report in it.
pub(super) mod survey {
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use crate::order::{CertificateExpiry, Survey};

    pub(crate) fn serialize<S: Serializer>(survey: &Survey, serializer: S) -> Result<S::Ok, S::Error> {
        let reports = survey.members.iter().flat_map(|member| &member.report);
        let expiries: Vec<_> = reports.map(|report| report.certificates).collect();
        (survey, expiries).serialize(serializer)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Survey, D::Error> {
        let (mut survey, expiries): (Survey, Vec<CertificateExpiry>) =
            Deserialize::deserialize(deserializer)?;
        let reports = survey.members.iter_mut().flat_map(|member| &mut member.report);
        for (report, expiry) in reports.zip(expiries) {
            report.certificates = expiry;
        }
        Ok(survey)
    }
}
