//! `windlass-ingress`, an ingress controller and Gateway API implementation (compare ingress-nginx): [`routes`] builds
//! a routing [`table`] from Kubernetes objects, and [`serve`] proxies requests by it.

pub mod routes;
pub mod serve;
pub mod startup;
pub mod table;
