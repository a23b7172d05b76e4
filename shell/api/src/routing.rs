//! The table of routes. Their OpenAPI descriptions are built on demand, because that takes longer than the rest of a start.

use crate::wire::AdminHandle;
use axum::Router;
use axum::extract::Request;
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodRouter, Route};
use std::convert::Infallible;
use std::sync::OnceLock;
use tower_layer::Layer;
use tower_service::Service;
use utoipa::openapi::OpenApi;
use utoipa_axum::PathItemExt;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

/// The [`Resource`] of one or more handlers that `#[utoipa::path]` gives the same path.
macro_rules! routes {
    ($first:ident $(, $other:ident)* $(,)?) => {
        pastey::paste! {
            $crate::routing::Resource::new::<[<__path_ $first>]>(|| utoipa_axum::routes!($first $(, $other)*))
                .on::<[<__path_ $first>], _>($first)
                $(.on::<[<__path_ $other>], _>($other))*
        }
    };
}
pub(crate) use routes;

/// Handlers that share a path.
pub(crate) struct Resource {
    path: String,
    methods: MethodRouter<AdminHandle>,
    describe: fn() -> UtoipaMethodRouter<AdminHandle>,
    /// The OpenAPI path item.
    item: OnceLock<serde_json::Value>,
}

impl Resource {
    pub fn new<P: utoipa::Path>(describe: fn() -> UtoipaMethodRouter<AdminHandle>) -> Resource {
        Resource { path: P::path(), methods: MethodRouter::new(), describe, item: OnceLock::new() }
    }

    pub fn on<P: utoipa::Path, T: 'static>(mut self, handler: impl Handler<T, AdminHandle>) -> Resource {
        debug_assert_eq!(self.path, P::path(), "the handlers of a resource have one path");
        for method in P::methods() {
            self.methods = self.methods.on(method.to_method_filter(), handler.clone());
        }
        self
    }

    pub fn layer<L>(self, layer: L) -> Resource
    where
        L: Layer<Route> + Clone + Send + Sync + 'static,
        L::Service: Service<Request, Response = Response, Error = Infallible, Future: Send + 'static>,
        L::Service: Clone + Send + Sync + 'static,
    {
        Resource { methods: self.methods.layer(layer), ..self }
    }

    fn item(&self) -> &serde_json::Value {
        self.item.get_or_init(|| {
            let (_, paths, _) = (self.describe)();
            serde_json::json!(paths.paths.get(&self.path))
        })
    }
}

#[derive(Default)]
pub(crate) struct Routes(Vec<Resource>);

impl Routes {
    pub fn new() -> Routes {
        Routes::default()
    }

    pub fn routes(mut self, resource: Resource) -> Routes {
        self.0.push(resource);
        self
    }

    pub fn merge(mut self, other: Routes) -> Routes {
        self.0.extend(other.0);
        self
    }

    pub fn has_path(&self, path: &str) -> bool {
        self.0.iter().any(|resource| resource.path == path)
    }

    /// The OpenAPI operation of a path and a method in lower case.
    pub fn operation(&self, path: &str, method: &str) -> Option<&serde_json::Value> {
        self.0
            .iter()
            .filter(|resource| resource.path == path)
            .find_map(|resource| resource.item().get(method))
    }

    /// Adds the operations and their schemas to `base`.
    pub fn document(&self, base: OpenApi) -> OpenApi {
        let described = self.0.iter().map(|resource| (resource.describe)());
        described.fold(OpenApiRouter::with_openapi(base), OpenApiRouter::routes).into_openapi()
    }

    pub fn into_router(self) -> Router<AdminHandle> {
        self.0
            .into_iter()
            .fold(Router::new(), |router, resource| router.route(&resource.path, resource.methods))
    }
}
