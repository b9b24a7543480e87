//! API servers as operators set them up: with certificates, webhooks, keys, audit and limits, and several at once.

mod audit;
mod definitions;
mod encryption;
mod grpc;
mod identity;
mod limits;
mod several;
mod surroundings;
mod upgrade;
