//! The roles that Elixir and Phoenix give to a module, as its exports show them.

use crate::libraries::LIBRARIES;
use relupd_release::function::FunctionId;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Roles {
    /// The module is a LiveView or a LiveComponent.
    pub(crate) is_live: bool,
    /// LiveViews run the module's `on_mount/4` when they mount.
    pub(crate) is_hook: bool,
    pub(crate) is_channel: bool,
    is_socket: bool,
    pub(crate) is_router: bool,
    /// Endpoints, routers and controllers are plugs too.
    pub(crate) is_plug: bool,
    pub(crate) is_controller: bool,
    pub(crate) has_components: bool,
    /// The module is a view in the style of `Phoenix.View`, which came before components.
    has_templates: bool,
    pub(crate) has_struct: bool,
    pub(crate) is_protocol: bool,
    /// The module implements a protocol for one type.
    pub(crate) is_implementation: bool,
    pub(crate) is_schema: bool,
    /// The module is a custom type for the fields of Ecto schemas.
    pub(crate) is_field_type: bool,
    pub(crate) is_session_store: bool,
}

impl Roles {
    pub(super) fn of(exports: &[(&str, u64)]) -> Self {
        let roles = &LIBRARIES.roles;
        Self {
            is_live: roles.live.is_covered_by(exports),
            is_hook: roles.hook.is_covered_by(exports),
            is_channel: roles.channel.is_covered_by(exports),
            is_socket: roles.socket.is_covered_by(exports),
            is_router: roles.router.is_covered_by(exports),
            is_plug: roles.plug.is_covered_by(exports),
            is_controller: roles.controller.is_covered_by(exports),
            has_components: roles.components.is_covered_by(exports),
            has_templates: roles.templates.is_covered_by(exports),
            has_struct: roles.struct_definition.is_covered_by(exports),
            is_protocol: roles.protocol.is_covered_by(exports),
            is_implementation: roles.implementation.is_covered_by(exports),
            is_schema: roles.schema.is_covered_by(exports),
            is_field_type: roles.field_type.is_covered_by(exports),
            is_session_store: roles.session_store.is_covered_by(exports),
        }
    }

    /// Whether the module's processes stay connected to a client.
    pub(crate) const fn has_connections(self) -> bool {
        self.is_live || self.is_channel || self.is_socket
    }

    /// Whether only Phoenix calls the module's callbacks, for one request, event or render at a time.
    pub(crate) const fn is_called_by_phoenix(self) -> bool {
        self.has_connections() || self.is_plug || self.has_components
    }

    /// Whether Phoenix puts what it gets from the module into a response.
    pub(crate) const fn responds(self) -> bool {
        self.is_called_by_phoenix() || self.has_templates
    }

    /// Whether this callback of the module sets up a connection, or decides who may have one.
    pub(crate) fn opens_a_connection(self, function: &FunctionId) -> bool {
        let phoenix = &LIBRARIES.phoenix;
        LIBRARIES.roles.hook.contains(function)
            || (self.is_live && phoenix.opens_view.contains(function))
            || (self.is_channel && phoenix.opens_channel.contains(function))
            || (self.is_socket && phoenix.opens_socket.contains(function))
    }

    /// Whether this callback of the module gets each request.
    pub(crate) fn handles_requests(self, function: &FunctionId) -> bool {
        self.is_plug && function.is("call", 2)
    }
}
