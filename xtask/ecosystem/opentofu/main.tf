# Typed resources show drift if the server's defaults differ from upstream's, and kubernetes_manifest if its OpenAPI does.
terraform {
  required_providers {
    kubernetes = { source = "registry.terraform.io/hashicorp/kubernetes" }
  }
}

variable "greeting" { type = string }

output "address" { value = kubernetes_service_v1.web.status[0].load_balancer[0].ingress[0].ip }

locals {
  namespace = kubernetes_namespace_v1.shop.metadata[0].name
  image     = "example/busybox:1"
  labels    = { app = "web" }
}

resource "kubernetes_namespace_v1" "shop" {
  metadata { name = "shop" }
}

resource "kubernetes_secret_v1" "page" {
  metadata {
    generate_name = "page-"
    namespace     = local.namespace
  }
  data = { "index.html" = var.greeting }
}

resource "kubernetes_deployment_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    replicas = 2
    selector { match_labels = local.labels }
    template {
      metadata {
        labels      = local.labels
        annotations = { checksum = sha256(var.greeting) }
      }
      spec {
        termination_grace_period_seconds = 1
        container {
          name    = "web"
          image   = local.image
          command = ["httpd", "-f", "-h", "/www"]
          resources { requests = { cpu = "0.01", memory = "16Mi" } }
          readiness_probe {
            period_seconds = 1
            http_get {
              path = "/"
              port = 80
            }
          }
          volume_mount {
            name       = "page"
            mount_path = "/www"
          }
        }
        volume {
          name = "page"
          secret { secret_name = kubernetes_secret_v1.page.metadata[0].name }
        }
      }
    }
  }
}

resource "kubernetes_service_v1" "web" {
  metadata {
    name      = "web"
    namespace = local.namespace
  }
  spec {
    type     = "LoadBalancer"
    selector = local.labels
    port { port = 80 }
  }
}

resource "kubernetes_persistent_volume_claim_v1" "data" {
  metadata {
    name      = "data"
    namespace = local.namespace
  }
  spec {
    access_modes = ["ReadWriteOnce"]
    resources { requests = { storage = "1Gi" } }
  }
  # The default class binds a claim only once a pod uses it.
  wait_until_bound = false
}

resource "kubernetes_manifest" "database" {
  manifest = {
    apiVersion = "apps/v1"
    kind       = "StatefulSet"
    metadata   = { name = "database", namespace = local.namespace }
    spec = {
      selector = { matchLabels = { app = "database" } }
      template = {
        metadata = { labels = { app = "database" } }
        spec = {
          terminationGracePeriodSeconds = 1
          containers = [{
            name         = "database"
            image        = local.image
            command      = ["sleep", "86400"]
            env          = [{ name = "GREETING", value = var.greeting }]
            volumeMounts = [{ name = "data", mountPath = "/data" }]
          }]
          volumes = [{
            name                  = "data"
            persistentVolumeClaim = { claimName = kubernetes_persistent_volume_claim_v1.data.metadata[0].name }
          }]
        }
      }
    }
  }
  wait { rollout = true }
}

resource "kubernetes_manifest" "budget" {
  manifest = {
    apiVersion = "policy/v1"
    kind       = "PodDisruptionBudget"
    metadata   = { name = "web", namespace = local.namespace }
    spec       = { minAvailable = "50%", selector = { matchLabels = local.labels } }
  }
}

resource "kubernetes_manifest" "crd" {
  manifest = {
    apiVersion = "apiextensions.k8s.io/v1"
    kind       = "CustomResourceDefinition"
    metadata   = { name = "orders.example.com" }
    spec = {
      group    = "example.com"
      scope    = "Namespaced"
      names    = { kind = "Order", plural = "orders" }
      versions = [{ name = "v1", served = true, storage = true, schema = { openAPIV3Schema = { type = "object" } } }]
    }
  }
  wait {
    condition {
      type   = "Established"
      status = "True"
    }
  }
}
