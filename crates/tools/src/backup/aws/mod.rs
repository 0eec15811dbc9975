//! Configures the S3 client by the conventions of the AWS tools: environment variables first, then the profile.
//!
//! Credentials come from the first source that is configured: keys in the environment, a web identity, the profile, the
//! container's credential service, the instance metadata service. Nothing here uses the network.

mod process;
mod profile;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::{HttpClient, HttpConnector, ReqwestConnector};
use object_store::{BackoffConfig, Certificate, ClientOptions, RetryConfig};

use self::process::CredentialProcess;
use self::profile::Profile;

/// How long a request is retried, unless `AWS_MAX_ATTEMPTS` ends it earlier.
const RETRY_FOR: Duration = Duration::from_secs(300);

const NO_CREDENTIALS: &str = "no credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE";

/// Environment variables, trimmed. An empty one counts as unset.
pub struct Variables(BTreeMap<String, String>);

impl Variables {
    /// Reads the environment variables of this process.
    pub fn of_process() -> Self {
        Self::new(
            env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
        )
    }

    fn new(variables: impl Iterator<Item = (String, String)>) -> Self {
        let trimmed = variables.map(|(name, value)| (name, value.trim().to_owned()));
        Self(trimmed.filter(|(_, value)| !value.is_empty()).collect())
    }

    /// The value of a variable.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn flag(&self, name: &str) -> Option<bool> {
        self.get(name).map(|value| ["true", "1", "yes", "y", "on"].contains(&value.to_ascii_lowercase().as_str()))
    }
}

/// How to reach S3.
pub struct Config {
    /// The S3 client's builder, fully configured except for the bucket, the retries and the checksums.
    pub builder: AmazonS3Builder,
    /// The retries for requests to the store.
    pub retry: RetryConfig,
    /// False if requests are anonymous.
    pub is_signed: bool,
    /// Whether uploads should have a checksum, where the store takes one.
    pub adds_checksums: bool,
}

impl Config {
    /// # Errors
    /// When no source of credentials is configured, or the configuration cannot be used.
    pub fn load(variables: &Variables) -> Result<Self, String> {
        let profile = Profile::load(variables)?;
        let mut builder = AmazonS3Builder::new().with_client_options(client_options(variables, &profile)?);
        // Google's store has no bulk delete.
        builder = builder.with_disable_bulk_delete(true);
        for (name, value) in variables.0.iter().filter(|(name, _)| name.starts_with("AWS_")) {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        builder = or_else(builder, Key::Region, profile.get("region"));
        // An endpoint that names no service applies to all, so also to STS.
        let shared_endpoint = builder.get_config_value(&Key::Endpoint);
        let sts_endpoint =
            shared_endpoint.as_deref().or(profile.get("sts.endpoint_url")).or(profile.get("endpoint_url"));
        builder = or_else(builder, Key::StsEndpoint, sts_endpoint);
        builder = or_else(builder, Key::Endpoint, profile.get("s3.endpoint_url").or(profile.get("endpoint_url")));
        let metadata =
            variables.get("AWS_EC2_METADATA_SERVICE_ENDPOINT").or(profile.get("ec2_metadata_service_endpoint"));
        builder = or_else(builder, Key::MetadataEndpoint, metadata.map(|url| url.trim_end_matches('/')));
        if let Some(endpoint) = endpoint(&builder)
            && is_plain_http(&endpoint)?
        {
            builder = builder.with_allow_http(true);
        }
        let is_signed = variables.flag("AWS_SKIP_SIGNATURE") != Some(true);
        if is_signed {
            builder = with_credentials(builder, variables, &profile)?;
        }
        let when = variables.get("AWS_REQUEST_CHECKSUM_CALCULATION").or(profile.get("request_checksum_calculation"));
        let adds_checksums = !when.is_some_and(|when| when.eq_ignore_ascii_case("when_required"))
            && builder.get_config_value(&Key::Checksum).is_none();
        Ok(Self { builder, retry: retry(variables, &profile)?, is_signed, adds_checksums })
    }
}

fn or_else(builder: AmazonS3Builder, key: Key, value: Option<&str>) -> AmazonS3Builder {
    match value {
        Some(value) if builder.get_config_value(&key).is_none() => builder.with_config(key, value),
        _ => builder,
    }
}

fn endpoint(builder: &AmazonS3Builder) -> Option<String> {
    builder.get_config_value(&Key::S3Endpoint).or_else(|| builder.get_config_value(&Key::Endpoint))
}

fn is_plain_http(endpoint: &str) -> Result<bool, String> {
    if !endpoint.contains("://") {
        return Err(format!("the endpoint {endpoint:?} must start with https:// or http://"));
    }
    Ok(endpoint.starts_with("http:"))
}

fn client_options(variables: &Variables, profile: &Profile) -> Result<ClientOptions, String> {
    let Some(path) = variables.get("AWS_CA_BUNDLE").or(profile.get("ca_bundle")) else {
        return Ok(ClientOptions::new());
    };
    let pem = fs::read(path).map_err(|error| format!("the CA bundle {path}: {error}"))?;
    let roots = Certificate::from_pem_bundle(&pem).map_err(|error| format!("the CA bundle {path}: {error}"))?;
    Ok(roots.into_iter().fold(ClientOptions::new(), ClientOptions::with_root_certificate))
}

fn retry(variables: &Variables, profile: &Profile) -> Result<RetryConfig, String> {
    let max_retries = match variables.get("AWS_MAX_ATTEMPTS").or(profile.get("max_attempts")) {
        Some(text) => {
            let retries = text.parse::<usize>().ok().and_then(|attempts| attempts.checked_sub(1));
            retries.ok_or_else(|| format!("AWS_MAX_ATTEMPTS or max_attempts must be at least 1, not {text:?}"))?
        }
        // No limit on attempts: `RETRY_FOR` ends the retries before this count is reached.
        None => 10_000,
    };
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(20), base: 3.0, ..BackoffConfig::default() };
    Ok(RetryConfig { backoff, max_retries, retry_timeout: RETRY_FOR })
}

/// Selects the source of credentials. `object_store` falls back to the instance metadata service whenever it finds no other
/// source, so whether that is allowed must be decided here.
fn with_credentials(
    builder: AmazonS3Builder,
    variables: &Variables,
    profile: &Profile,
) -> Result<AmazonS3Builder, String> {
    let has = |key| builder.get_config_value(&key).is_some();
    if has(Key::AccessKeyId) != has(Key::SecretAccessKey) {
        return Err("set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY".into());
    }
    if has(Key::AccessKeyId) {
        return Ok(builder);
    }
    if has(Key::WebIdentityTokenFile) && has(Key::RoleArn) {
        return with_web_identity(builder);
    }
    if let Some(builder) = with_profile_credentials(builder.clone(), profile)? {
        return Ok(builder);
    }
    if has(Key::ContainerCredentialsRelativeUri) {
        return Ok(builder);
    }
    if has(Key::ContainerCredentialsFullUri) {
        let why = "AWS_CONTAINER_CREDENTIALS_FULL_URI needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
        return if has(Key::ContainerAuthorizationTokenFile) { Ok(builder) } else { Err(why.into()) };
    }
    match variables.flag("AWS_EC2_METADATA_DISABLED") {
        Some(true) => Err(format!("{NO_CREDENTIALS} (AWS_EC2_METADATA_DISABLED is set)")),
        // The EC2 instance role's token is meant for AWS, so it is not sent to another endpoint unless the user asks for that.
        None if endpoint(&builder).is_some_and(|url| !is_aws(&url)) => Err(format!(
            "{NO_CREDENTIALS}. To use the instance's role with this endpoint, set AWS_EC2_METADATA_DISABLED=false"
        )),
        _ => Ok(builder),
    }
}

/// Configures the builder with the profile's credentials. `None` if the profile has none.
fn with_profile_credentials(builder: AmazonS3Builder, profile: &Profile) -> Result<Option<AmazonS3Builder>, String> {
    let name = &profile.name;
    if profile.is_missing {
        return Err(format!("the profile {name:?} is in neither the AWS config file nor the credentials file"));
    }
    if let (Some(role), Some(file)) = (profile.get("role_arn"), profile.get("web_identity_token_file")) {
        let builder = builder.with_config(Key::RoleArn, role).with_config(Key::WebIdentityTokenFile, file);
        return with_web_identity(or_else(builder, Key::RoleSessionName, profile.get("role_session_name"))).map(Some);
    }
    let unsupported = ["role_arn", "sso_session", "sso_start_url", "login_session"];
    if let Some(property) = unsupported.into_iter().find(|property| profile.get(property).is_some()) {
        return Err(format!(
            "the profile {name:?} uses {property}, which keyval does not support; use a profile with \
             `credential_process = aws configure export-credentials --profile {name}`"
        ));
    }
    match (profile.get("aws_access_key_id"), profile.get("aws_secret_access_key"), profile.get("credential_process")) {
        (Some(id), Some(secret), _) => {
            let builder = builder.with_access_key_id(id).with_secret_access_key(secret);
            Ok(Some(profile.get("aws_session_token").into_iter().fold(builder, AmazonS3Builder::with_token)))
        }
        (None, None, Some(command)) => Ok(Some(builder.with_credentials(Arc::new(CredentialProcess::new(command))))),
        (None, None, None) => Ok(None),
        _ => Err(format!("the profile {name:?} needs both aws_access_key_id and aws_secret_access_key")),
    }
}

/// Checks where the web identity's token goes. Without an endpoint for STS, `object_store` sends it to Amazon.
fn with_web_identity(builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    match builder.get_config_value(&Key::StsEndpoint) {
        Some(url) if is_plain_http(&url)? => Ok(builder.with_http_connector(AllowHttp)),
        None if endpoint(&builder).is_some_and(|url| !is_aws(&url)) => Err(
            "the store is outside AWS, so set AWS_ENDPOINT_URL_STS to the service that gets the web identity's token"
                .into(),
        ),
        _ => Ok(builder),
    }
}

/// Reaches an STS endpoint that the user has given as `http://`, which `object_store` refuses whatever its options say.
#[derive(Debug)]
struct AllowHttp;

impl HttpConnector for AllowHttp {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        ReqwestConnector::default().connect(&options.clone().with_allow_http(true))
    }
}

/// Whether an endpoint belongs to AWS, like a VPC or FIPS endpoint.
fn is_aws(url: &str) -> bool {
    let url = reqwest::Url::parse(url).ok();
    let host = url.as_ref().and_then(|url| url.host_str()).unwrap_or_default();
    [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"].iter().any(|domain| host.ends_with(domain))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "\u{feff}[default]\r\nregion = eu-west-1\r\n\r\n\
        [profile local]\nregion=lab\nservices = lab\nmax_attempts = 3\ns3 =\n  region = nested\n\
        [services lab]\nsqs =\n  endpoint_url = http://127.0.0.1:1\ns3 =\n  endpoint_url = http://127.0.0.1:2\n\
        [profile sso]\nsso_session = work\n";
    const CREDENTIALS: &str = "# keys\n[local]\naws_access_key_id = id\naws_secret_access_key = a=b\n";

    /// Only builds the configuration: no client exists, so nothing can be contacted.
    fn load(variables: &[(&str, &str)]) -> Result<Config, String> {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".aws")).unwrap();
        fs::write(home.path().join(".aws/config"), CONFIG).unwrap();
        fs::write(home.path().join(".aws/credentials"), CREDENTIALS).unwrap();
        let variables = variables.iter().copied().chain([("HOME", home.path().to_str().unwrap())]);
        Config::load(&Variables::new(variables.map(|(name, value)| (name.to_owned(), value.to_owned()))))
    }

    fn values<const N: usize>(config: &Config, keys: [Key; N]) -> [String; N] {
        keys.map(|key| config.builder.get_config_value(&key).unwrap_or_default())
    }

    #[test]
    fn the_profile_supplies_what_the_environment_does_not() {
        let keys = [Key::AccessKeyId, Key::SecretAccessKey, Key::Region, Key::Endpoint];
        let config = load(&[("AWS_PROFILE", "local"), ("AWS_ACCESS_KEY_ID", "")]).unwrap();
        assert_eq!(values(&config, keys), ["id", "a=b", "lab", "http://127.0.0.1:2"]);
        assert_eq!(config.retry.max_retries, 2);
        let own = [("AWS_ACCESS_KEY_ID", "own"), ("AWS_SECRET_ACCESS_KEY", "key\r"), ("AWS_DEFAULT_REGION", "here")];
        let config = load(&[&own[..], &[("AWS_PROFILE", "local")]].concat()).unwrap();
        assert_eq!(values(&config, keys), ["own", "key", "here", "http://127.0.0.1:2"]);
        assert_eq!(values(&load(&own[..2]).unwrap(), keys), ["own", "key", "eu-west-1", ""]);
    }

    #[test]
    fn unusable_credentials_are_an_error_and_no_reason_to_try_the_instance_role() {
        for (variable, value, why) in [
            ("AWS_PROFILE", "typo", "\"typo\" is in neither"),
            ("AWS_PROFILE", "sso", "export-credentials --profile sso"),
            ("AWS_ACCESS_KEY_ID", "id", "set both"),
            ("AWS_EC2_METADATA_DISABLED", "True", "no credentials"),
            ("AWS_ENDPOINT_URL", "http://127.0.0.1:1", "no credentials"),
            ("AWS_ENDPOINT_URL_S3", "https://s3.amazonaws.com.example", "no credentials"),
            ("AWS_ENDPOINT_URL", "localhost:9000", "must start with"),
            ("AWS_CA_BUNDLE", "/nowhere.pem", "CA bundle /nowhere.pem"),
        ] {
            let error = load(&[(variable, value)]).err().expect(variable);
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn the_instance_role_is_allowed_for_aws_endpoints() {
        let metadata = ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:1/");
        let vpc = ("AWS_ENDPOINT_URL", "https://bucket.vpce-1.s3.eu-west-1.vpce.amazonaws.com");
        for variables in [&[metadata][..], &[metadata, vpc]] {
            assert_eq!(values(&load(variables).unwrap(), [Key::MetadataEndpoint]), ["http://127.0.0.1:1"]);
        }
    }
}
