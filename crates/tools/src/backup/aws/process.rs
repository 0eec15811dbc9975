//! Credentials from the program that a profile names as its `credential_process`.

use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use serde::Deserialize;

/// Credentials are renewed this long before they expire, and no more often than this.
const MARGIN: Duration = Duration::from_secs(120);

/// Runs the program on first use, and again when its credentials are about to expire.
#[derive(Debug)]
pub struct CredentialProcess {
    command: String,
    /// The credentials, and when to renew them.
    cached: Mutex<Option<(Arc<AwsCredential>, Option<SystemTime>)>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Output {
    access_key_id: String,
    secret_access_key: String,
    session_token: Option<String>,
    expiration: Option<String>,
}

impl CredentialProcess {
    /// `command` is a shell command line.
    pub fn new(command: &str) -> Self {
        Self { command: command.to_owned(), cached: Mutex::default() }
    }

    /// Runs the program and parses its output. Errors do not quote the output, which holds secrets.
    fn run(&self) -> Result<Output, String> {
        let mut shell = Command::new("/bin/sh");
        let output = shell.args(["-c", &self.command]).stdin(Stdio::inherit()).stderr(Stdio::inherit()).output();
        let output = output.map_err(|error| format!("cannot run /bin/sh: {error}"))?;
        if !output.status.success() {
            return Err(format!("failed with {}", output.status));
        }
        serde_json::from_slice(&output.stdout).map_err(|_| "expected JSON with AccessKeyId and SecretAccessKey".into())
    }
}

#[async_trait::async_trait]
impl CredentialProvider for CredentialProcess {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        let now = SystemTime::now();
        if let Some((credential, _)) = cached.as_ref().filter(|(_, renew)| renew.is_none_or(|renew| now < renew)) {
            return Ok(credential.clone());
        }
        let failed = |why: String| object_store::Error::Generic { store: "credential_process", source: why.into() };
        let Output { access_key_id, secret_access_key, session_token, expiration } = self.run().map_err(failed)?;
        let expires = expiration.map(|time| time.parse::<jiff::Timestamp>().and_then(TryInto::try_into).unwrap_or(now));
        let credential =
            Arc::new(AwsCredential { key_id: access_key_id, secret_key: secret_access_key, token: session_token });
        *cached = Some((credential.clone(), expires.map(|expires| (expires - MARGIN).max(now + MARGIN))));
        Ok(credential)
    }
}
