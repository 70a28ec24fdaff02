//! The API's methods, fields and enum values. JSON uses their names, and gRPC their numbers and types.

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet, ServiceDescriptorProto};

const PACKAGE: &str = "relupd.api.v1";

pub(super) fn items() -> Vec<String> {
    let descriptors = FileDescriptorSet::decode(relupd_proto::DESCRIPTORS).unwrap();
    let mut items = Vec::new();
    for file in descriptors.file.iter().filter(|file| file.package() == PACKAGE) {
        items.extend(file.service.iter().flat_map(methods));
        items.extend(file.message_type.iter().flat_map(fields));
        items.extend(file.enum_type.iter().flat_map(values));
    }
    items.iter().map(|item| format!("api {}", item.replace(&format!(".{PACKAGE}."), ""))).collect()
}

fn methods(service: &ServiceDescriptorProto) -> Vec<String> {
    let stream = |is_stream| if is_stream { "stream " } else { "" };
    let mut items = Vec::new();
    for method in &service.method {
        let request = format!("{}{}", stream(method.client_streaming()), method.input_type());
        let response = format!("{}{}", stream(method.server_streaming()), method.output_type());
        items.push(format!("{}.{}({request}) returns {response}", service.name(), method.name()));
    }
    items
}

fn fields(message: &DescriptorProto) -> Vec<String> {
    let mut items = Vec::new();
    for field in &message.field {
        let kind = field.type_name.clone().unwrap_or_else(|| format!("{:?}", field.r#type()));
        items.push(format!("{} = {} {:?} {kind}", field.name(), field.number(), field.label()));
    }
    items.extend(message.nested_type.iter().flat_map(fields));
    items.extend(message.enum_type.iter().flat_map(values));
    items.iter().map(|item| format!("{}.{item}", message.name())).collect()
}

fn values(enumeration: &EnumDescriptorProto) -> Vec<String> {
    let name = enumeration.name();
    enumeration.value.iter().map(|value| format!("{name}.{} = {}", value.name(), value.number())).collect()
}
