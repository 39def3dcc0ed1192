//! The error responses of the admin API.

use hyper::StatusCode;

use super::cluster::NotDone;
use super::gate::Refusal;

/// An error response: the HTTP status and the message.
pub(super) struct ApiError(pub(super) StatusCode, pub(super) String);

pub(super) type Result<T> = std::result::Result<T, ApiError>;

pub(super) fn bad_request(why: &(impl ToString + ?Sized)) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, why.to_string())
}

pub(super) fn unavailable(why: &(impl ToString + ?Sized)) -> ApiError {
    ApiError(StatusCode::SERVICE_UNAVAILABLE, why.to_string())
}

pub(super) fn internal(why: &impl ToString) -> ApiError {
    ApiError(StatusCode::INTERNAL_SERVER_ERROR, why.to_string())
}

impl From<Refusal> for ApiError {
    fn from(refusal: Refusal) -> Self {
        let status = if refusal == Refusal::Token { StatusCode::UNAUTHORIZED } else { StatusCode::FORBIDDEN };
        Self(status, refusal.message().to_owned())
    }
}

impl From<NotDone> for ApiError {
    fn from(why: NotDone) -> Self {
        match why {
            NotDone::Refused(why) => Self(StatusCode::CONFLICT, why),
            NotDone::Unknown(why) => Self(StatusCode::GATEWAY_TIMEOUT, why),
        }
    }
}
