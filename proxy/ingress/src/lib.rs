//! `windlass-ingress` serves Ingress and Gateway API routes.

pub mod table;
