//! Calls every method in the API's descriptors with a limited key, so a new one is covered without a change here.

use super::shared_cluster::{HIDDEN, HIDDEN_VERSION, SharedCluster, spec};
use prost::Message as _;
use prost::bytes::{Buf as _, BufMut as _};
use prost::encoding::{bytes, string};
use prost_types::field_descriptor_proto::Type;
use prost_types::{DescriptorProto, FileDescriptorSet};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};

const PACKAGE: &str = "relupd.api.v1";

/// These answer a request about other apps, because they ignore it or because it is a filter.
const ANSWER_ANY_REQUEST: [&str; 8] = [
    "GetCaller",
    "GetNode",
    "GetStatus",
    "ListApps",
    "ListNodes",
    "ListQuarantines",
    "ListReleases",
    "RenewOperator",
];

/// The text for each field with this name.
type Values = BTreeMap<&'static str, String>;

#[tokio::test(flavor = "multi_thread")]
async fn no_call_shows_or_changes_another_app() {
    let shared = SharedCluster::start().await;
    let channel = connect(Path::new(&shared.key)).await;
    let foreign = foreign_values(&shared).await;
    let mut by_own_app = foreign.clone();
    by_own_app.extend([("app", "staging".to_owned()), ("name", "shop".to_owned())]);
    let mut by_other_release = foreign.clone();
    by_other_release.extend([("name", "blog".to_owned()), ("version", "7.0.0".to_owned())]);
    let only_own_app = Values::from([("app", "staging".to_owned())]);

    let mut files = FileDescriptorSet::decode(relupd_proto::DESCRIPTORS).unwrap().file;
    files.retain(|file| file.package() == PACKAGE);
    let types = files.iter().flat_map(|file| &file.message_type);
    let types = BTreeMap::from_iter(types.map(|found| (format!(".{PACKAGE}.{}", found.name()), found)));
    let mut methods = 0;
    let mut escapes = Vec::new();
    let mut answered = BTreeSet::new();
    for service in files.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            methods += 1;
            let path = format!("/{PACKAGE}.{}/{}", service.name(), method.name());
            for values in [&foreign, &by_other_release, &by_own_app, &only_own_app, &Values::new()] {
                let request = encode(&types, method.input_type(), values);
                let sent = String::from_utf8_lossy(&request).into_owned();
                let shown = match call(&channel, &path, request).await {
                    Ok(response) => {
                        if [&foreign, &by_other_release].contains(&values) {
                            answered.insert(method.name());
                        }
                        String::from_utf8_lossy(&response).into_owned()
                    }
                    Err(status) => {
                        assert!(
                            ![Code::Unimplemented, Code::Internal].contains(&status.code()),
                            "{path}: {status}"
                        );
                        status.message().to_owned()
                    }
                };
                if HIDDEN.iter().any(|hidden| shown.contains(hidden) && !sent.contains(hidden)) {
                    escapes.push(format!("{path} with {sent:?}: {shown:?}"));
                }
            }
        }
    }
    escapes.extend(shared.changes_elsewhere().await.iter().map(ToString::to_string));
    super::escapes::expect_none(&escapes, methods, "calls");
    assert_eq!(answered, BTreeSet::from(ANSWER_ANY_REQUEST));
}

async fn foreign_values(shared: &SharedCluster) -> Values {
    let releases: Vec<serde_json::Value> = shared.test.ctl().json(&["release", "list"]).await.unwrap();
    let hidden = releases.iter().find(|release| release["version"] == HIDDEN_VERSION).unwrap();
    let manifest = hidden["manifest"].as_str().unwrap();
    // The content of one of the blog's files.
    let file = blake3::hash(b"blog").to_hex();
    let values = [
        ("app", "production"),
        ("apps", "production"),
        ("name", "production"),
        ("node", "n1"),
        ("rollout", &shared.rollout),
        ("plan_id", &shared.plan),
        ("id", &shared.plan),
        ("version", HIDDEN_VERSION),
        ("from", "0.1.0"),
        ("to", HIDDEN_VERSION),
        ("base", manifest),
        ("digest", &file),
        ("spec", &spec(&shared.test, "production", "")),
        ("reason", "why"),
        ("value", "text"),
        ("command", "eval"),
        ("expression", "1"),
    ];
    values.into_iter().map(|(field, value)| (field, value.to_owned())).collect()
}

/// Sets the texts that have a value, also in nested messages, and gives each enum its first real value.
fn encode(types: &BTreeMap<String, &DescriptorProto>, name: &str, values: &Values) -> Vec<u8> {
    let mut encoded = Vec::new();
    for field in types.get(name).into_iter().flat_map(|message| &message.field) {
        let tag = field.number().try_into().unwrap();
        match field.r#type() {
            Type::String => {
                values.get(field.name()).into_iter().for_each(|text| string::encode(tag, text, &mut encoded))
            }
            Type::Enum => prost::encoding::int32::encode(tag, &1, &mut encoded),
            Type::Message if field.type_name() == ".google.protobuf.Duration" => {
                let minute = prost_types::Duration { seconds: 60, nanos: 0 };
                bytes::encode(tag, &minute.encode_to_vec(), &mut encoded);
            }
            Type::Message => {
                let nested = encode(types, field.type_name(), values);
                if !nested.is_empty() {
                    bytes::encode(tag, &nested, &mut encoded);
                }
            }
            _ => {}
        }
    }
    encoded
}

async fn connect(identity: &Path) -> Channel {
    let read = |file: &str| std::fs::read_to_string(identity.join(file)).unwrap();
    let profile: toml::Table = read("operator.toml").parse().unwrap();
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(read("certificate.pem"), read("key.pem")))
        .domain_name(profile["server_name"].as_str().unwrap());
    let endpoint = Endpoint::from_shared(format!("https://{}", profile["addresses"][0].as_str().unwrap()));
    endpoint.unwrap().tls_config(tls).unwrap().connect().await.unwrap()
}

/// On the wire, every method is a stream of requests and a stream of responses.
async fn call(channel: &Channel, path: &str, request: Vec<u8>) -> Result<Vec<u8>, Status> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let requests = Request::new(futures::stream::iter([request]));
    let mut responses = client.streaming(requests, path.parse().unwrap(), Raw).await?.into_inner();
    let mut all = Vec::new();
    while let Some(response) = responses.message().await? {
        all.extend(response);
    }
    Ok(all)
}

/// Leaves messages encoded.
struct Raw;

impl Codec for Raw {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, item: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).to_vec()))
    }
}
