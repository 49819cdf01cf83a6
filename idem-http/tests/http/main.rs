//! Real servers and clients around the layer, on the store in memory and on private Redis servers.

mod between;
mod clients;
mod comparison;
mod crashes;
mod deploys;
mod direct;
mod grpc;
mod grpc_status;
mod layers;
mod nesting;
mod options;
mod problems;
mod properties;
mod recipes;
mod requests;
mod responses;
mod routes;
mod scenarios;
mod secrets;
mod stores;
mod streams;
mod support;
mod transparency;
