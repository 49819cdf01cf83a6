//! The requests that create topics and ACLs. A client library would add librdkafka to every test build.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};

use super::{LIMIT, Permission};
use crate::Error;

/// API keys and versions.
const CREATE_TOPICS: (i16, i16) = (19, 4);
const CREATE_ACLS: (i16, i16) = (30, 1);
const DESCRIBE_CONFIGS: (i16, i16) = (32, 1);

pub(super) fn create_topic(port: u16, name: &str, partitions: i32, settings: &[(&str, &str)]) -> Result<(), Error> {
    let default_replication = -1_i16;
    let no_assignments = 0_i32;
    let validate_only = 0_u8;
    let mut body = [
        &length(1)?[..],
        &string(name)?,
        &partitions.to_be_bytes(),
        &default_replication.to_be_bytes(),
        &no_assignments.to_be_bytes(),
        &length(settings.len())?,
    ]
    .concat();
    for (name, value) in settings {
        body.extend([string(name)?, string(value)?].concat());
    }
    let timeout_millis = 120_000_i32;
    body.extend(timeout_millis.to_be_bytes());
    body.push(validate_only);
    // The result is the topic's name, an error code and a message.
    match request(port, CREATE_TOPICS, &body)?.get(2 + name.len()..).unwrap_or_default() {
        [0, 0, ..] => Ok(()),
        error => Err(Error::Refused(String::from_utf8_lossy(error.get(4..).unwrap_or_default()).into_owned())),
    }
}

pub(super) fn allow(port: u16, principal: &str, permission: Permission<'_>) -> Result<(), Error> {
    let topic_resource = 2;
    let group_resource = 3;
    let literal_pattern = 3;
    let allow_permission = 3;
    let (resource, name, operation) = match permission {
        Permission::Read(name) => (topic_resource, name, 3),
        Permission::Write(name) => (topic_resource, name, 4),
        Permission::DescribeConfigs(name) => (topic_resource, name, 10),
        Permission::Group(name) => (group_resource, name, 3),
    };
    let body = [
        &length(1)?[..],
        &[resource],
        &string(name)?,
        &[literal_pattern],
        &string(principal)?,
        &string("*")?,
        &[operation, allow_permission],
    ];
    match &request(port, CREATE_ACLS, &body.concat())?[..] {
        [0, 0, ..] => Ok(()),
        error => Err(Error::Refused(String::from_utf8_lossy(error.get(4..).unwrap_or_default()).into_owned())),
    }
}

/// Returns whether the topic has reached this broker's metadata.
pub(super) fn has_topic(port: u16, name: &str) -> io::Result<bool> {
    let topic_resource = 2_u8;
    let all_keys = -1_i32;
    let include_synonyms = 0_u8;
    let body = [&length(1)?[..], &[topic_resource], &string(name)?, &all_keys.to_be_bytes(), &[include_synonyms]];
    // The result starts with an error code.
    Ok(request(port, DESCRIBE_CONFIGS, &body.concat())?.starts_with(&[0, 0]))
}

/// Sends a request about one resource, and returns the result for it.
fn request(port: u16, (key, version): (i16, i16), body: &[u8]) -> io::Result<Vec<u8>> {
    let correlation_id = [0; 4];
    let frame = [&key.to_be_bytes()[..], &version.to_be_bytes(), &correlation_id, &string("idem")?, body].concat();
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(LIMIT))?;
    stream.write_all(&[&length(frame.len())?[..], &frame].concat())?;
    let mut size = [0; 4];
    stream.read_exact(&mut size)?;
    let mut response = Vec::new();
    stream.take(u32::from_be_bytes(size).into()).read_to_end(&mut response)?;
    // Skips the correlation id, the throttle time and the number of results.
    Ok(response.get(12..).unwrap_or_default().to_vec())
}

fn length(length: usize) -> io::Result<[u8; 4]> {
    Ok(i32::try_from(length).map_err(io::Error::other)?.to_be_bytes())
}

fn string(text: &str) -> io::Result<Vec<u8>> {
    Ok([&i16::try_from(text.len()).map_err(io::Error::other)?.to_be_bytes(), text.as_bytes()].concat())
}
