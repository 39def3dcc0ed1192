//! Finds environment variables that look like settings but have no effect.

use std::ffi::OsString;

use super::options::{OPTIONS, ServerOption};
use crate::credentials::secret::SECRET_VARIABLES;
use crate::escape::Escaped;

const PREFIX: &str = "TICKETING_";
/// The settings of clients, which a server's shell may also have.
const FOR_CLIENTS: [&str; 6] = [
    "TICKETING_SERVERS",
    "TICKETING_ADMIN_SERVERS",
    "TICKETING_TLS",
    "TICKETING_TLS_CA",
    "TICKETING_TLS_NAME",
    "TICKETING_URL",
];
/// The variables that `ticketing run` and `ticketing acquire --shell` set for a lock's holder.
const FOR_HOLDERS: [&str; 7] = [
    "TICKETING_KEY",
    "TICKETING_KEYS",
    "TICKETING_FENCE",
    "TICKETING_SLOT",
    "TICKETING_NUMBER",
    "TICKETING_VALID_UNTIL",
    "TICKETING_REQUEST_ID",
];

/// The environment variables that a program reads. Its warnings name variables but never show their values.
#[derive(Clone, Debug)]
pub struct KnownVariables {
    read: Vec<String>,
    is_server: bool,
}

impl KnownVariables {
    /// Describes a server that reads the variables of [`OPTIONS`] and `more`. Any other `TICKETING_` variable
    /// gets a warning, unless it is meant for clients or comes from Kubernetes.
    #[must_use]
    pub fn of_server(more: impl IntoIterator<Item = String>) -> Self {
        Self { is_server: true, ..Self::of_client(option_variables().chain(more)) }
    }

    /// Describes a client that reads the secret and `more`. Only a near miss of those names gets a warning,
    /// because the client shares its environment with an application.
    #[must_use]
    pub fn of_client(more: impl IntoIterator<Item = String>) -> Self {
        Self { read: SECRET_VARIABLES.map(str::to_owned).into_iter().chain(more).collect(), is_server: false }
    }

    /// Returns a warning for each variable in `environment` that was probably meant as a setting.
    #[must_use]
    pub fn warnings(&self, environment: impl IntoIterator<Item = (OsString, OsString)>) -> Vec<String> {
        let warning = |(name, value): (OsString, OsString)| {
            let name = name.to_string_lossy();
            let normal = normalized(&name);
            let advice = match self.nearest(&normal) {
                Some(nearest) => format!("did you mean {nearest}?"),
                None if self.is_server && name.starts_with(PREFIX) => "see --help".to_owned(),
                None => return None,
            };
            let is_known = self.read.iter().cloned().chain(option_variables()).any(|known| known == name)
                || FOR_CLIENTS.contains(&&*name)
                || FOR_HOLDERS.contains(&&*name)
                || is_service_link(&name, &value.to_string_lossy());
            (!is_known)
                .then(|| format!("ignoring the unknown environment variable {}; {advice}", Escaped(&name)))
        };
        environment.into_iter().filter_map(warning).collect()
    }

    /// Returns the name of a variable in `environment` that was probably meant as one of `names`.
    #[must_use]
    pub fn find_misspelling(
        names: &[&str],
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Option<OsString> {
        let known = Self { read: names.iter().map(ToString::to_string).collect(), is_server: false };
        let found = environment.into_iter().find(|variable| !known.warnings([variable.clone()]).is_empty());
        found.map(|(name, _)| name)
    }

    fn nearest(&self, normal: &str) -> Option<&str> {
        // Skip the edit distance computation for unrelated variables.
        if !normal.contains("TIC") && !normal.contains("TING") {
            return None;
        }
        let distances =
            self.read.iter().map(|known| (strsim::osa_distance(normal, &normalized(known)), known));
        let (distance, known) = distances.min()?;
        // Short names are too close to unrelated words for two edits.
        let tolerance = if known.len() < PREFIX.len() + 8 { 1 } else { 2 };
        (distance <= tolerance).then_some(known)
    }
}

fn option_variables() -> impl Iterator<Item = String> {
    OPTIONS.iter().map(ServerOption::variable)
}

fn normalized(name: &str) -> String {
    name.chars().filter(char::is_ascii_alphanumeric).map(|letter| letter.to_ascii_uppercase()).collect()
}

/// Returns whether Kubernetes sets this variable for a Service such as `ticketing` or `ticketing-admin`.
fn is_service_link(name: &str, value: &str) -> bool {
    let has_protocol = |protocol: &str| {
        let is_url =
            value.strip_prefix(&protocol.to_ascii_lowercase()).is_some_and(|rest| rest.starts_with("://"));
        (name.ends_with("_PORT") && is_url)
            || (name.contains("_PORT_") && name.contains(&format!("_{protocol}")))
    };
    name.ends_with("_SERVICE_HOST")
        || name.contains("_SERVICE_PORT")
        || ["TCP", "UDP", "SCTP"].into_iter().any(has_protocol)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the warnings of a server and a client for one `NAME=VALUE`.
    fn warnings(assignment: &str) -> [String; 2] {
        let (name, value) = assignment.split_once('=').unwrap_or((assignment, "hunter2"));
        [KnownVariables::of_server([]), KnownVariables::of_client(["TICKETING_SERVERS".to_owned()])]
            .map(|known| known.warnings([(name.into(), value.into())]).concat())
    }

    #[test]
    fn a_server_suggests_the_nearest_name_and_a_client_only_its_own() {
        for name in ["TICKETING_STATEDIR", "TICKETING_STATE-DIR", "ticketing_state_dir", "TICKETNG_STATE_DIR"]
        {
            let expected = format!(
                "ignoring the unknown environment variable {name}; did you mean TICKETING_STATE_DIR?"
            );
            assert_eq!(warnings(name), [expected, String::new()]);
        }
        for name in ["TICKETING_DATA_DIR", "TICKETING_PORT=5225", "TICKETING_CLUSTER"] {
            let [server, client] = warnings(name);
            assert!(server.ends_with("see --help") && client.is_empty(), "{name}: {server}, {client}");
        }
        assert!(warnings("TICKETING_SERVER")[1].ends_with("did you mean TICKETING_SERVERS?"));
        assert!(warnings("TICKETING_SECERT").iter().all(|warning| warning.ends_with(" TICKETING_SECRET?")));
    }

    #[test]
    fn variables_of_clients_holders_and_kubernetes_get_no_warning() {
        let others = [
            "PATH",
            "TICKETING_TLS_KEY",
            "TICKETING_ALLOW_NO_SECRET",
            "TICKETING_SERVICE_HOST=10.0.0.11",
            "TICKETING_SERVICE_PORT=5225",
            "TICKETING_SERVICE_PORT_CLIENTS=5225",
            "TICKETING_PORT=tcp://10.0.0.11:5225",
            "TICKETING_PORT_5225_TCP=tcp://10.0.0.11:5225",
            "TICKETING_PORT_5225_TCP_PROTO=tcp",
            "TICKETING_PORT_5225_TCP_PORT=5225",
            "TICKETING_PORT_5225_TCP_ADDR=10.0.0.11",
            "TICKETING_ADMIN_PORT=tcp://10.0.0.12:5226",
            "TICKETING_ADMIN_SERVICE_HOST=10.0.0.12",
        ];
        for assignment in [&others[..], &FOR_CLIENTS, &FOR_HOLDERS, &SECRET_VARIABLES].concat() {
            assert_eq!(warnings(assignment), ["", ""], "{assignment}");
        }
    }
}
