//! API servers as operators set them up: with certificates, webhooks, keys, audit and limits, and several at once.

mod admission_plugins;
mod audit;
mod authorization_config;
mod autoscaling;
mod cluster_controllers;
mod controller_manager;
mod crds;
mod encryption;
mod failover;
mod federation;
mod fixture;
mod grpc;
mod guards;
mod identity;
mod limits;
mod outbound_proxy;
mod peer_pods;
mod proxying;
mod rotation;
mod scheduler;
mod settings;
mod several;
mod traces;
mod upgrade;
mod volume_controllers;
