//! Gives each request a service with its caller's context, so that no method can read more than its caller may see.

use crate::api::context::ApiContext;
use std::task::{Context, Poll};
use tonic::codegen::Service;
use tonic::server::NamedService;

#[derive(Clone)]
pub(super) struct PerCaller<F> {
    context: ApiContext,
    /// Creating a service only allocates it.
    create: F,
}

pub(super) fn per_caller<S, F: Fn(ApiContext) -> S>(context: &ApiContext, create: F) -> PerCaller<F> {
    PerCaller { context: context.clone(), create }
}

impl<S: NamedService, F: Fn(ApiContext) -> S> NamedService for PerCaller<F> {
    const NAME: &'static str = S::NAME;
}

impl<B, S, F> Service<http::Request<B>> for PerCaller<F>
where
    S: Service<http::Request<B>>,
    F: Fn(ApiContext) -> S,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = S::Future;

    /// The services that tonic generates are always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> S::Future {
        let context = self.context.for_caller(request.extensions().get());
        (self.create)(context).call(request)
    }
}
