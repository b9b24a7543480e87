//! Tests on the lab that `deploy/test` creates.

mod bad_input;
mod behaviour;
mod controllers;
mod devices;
mod edit_loop;
mod everyday;
mod healing;
mod ingress;
mod lifecycle;
mod monitoring;
mod network;
mod pod_fields;
mod releases;
mod scheduling;
mod storage;
mod traffic;
