package io.kvorum;

import com.google.protobuf.MessageLite;
import io.kvorum.proto.AuthDisableRequest;
import io.kvorum.proto.AuthEnableRequest;
import io.kvorum.proto.AuthRoleAddRequest;
import io.kvorum.proto.AuthRoleDeleteRequest;
import io.kvorum.proto.AuthRoleGetRequest;
import io.kvorum.proto.AuthRoleGetResponse;
import io.kvorum.proto.AuthRoleGrantPermissionRequest;
import io.kvorum.proto.AuthRoleListRequest;
import io.kvorum.proto.AuthRoleListResponse;
import io.kvorum.proto.AuthRoleRevokePermissionRequest;
import io.kvorum.proto.AuthStatusRequest;
import io.kvorum.proto.AuthStatusResponse;
import io.kvorum.proto.AuthUserAddRequest;
import io.kvorum.proto.AuthUserChangePasswordRequest;
import io.kvorum.proto.AuthUserDeleteRequest;
import io.kvorum.proto.AuthUserGetRequest;
import io.kvorum.proto.AuthUserGetResponse;
import io.kvorum.proto.AuthUserGrantRoleRequest;
import io.kvorum.proto.AuthUserListRequest;
import io.kvorum.proto.AuthUserListResponse;
import io.kvorum.proto.AuthUserRevokeRoleRequest;
import io.kvorum.proto.HeaderResponse;
import io.kvorum.proto.Permission;
import io.kvorum.proto.UserAddOptions;
import java.util.List;
import java.util.concurrent.CompletableFuture;

/** Manages users, roles and permissions. Changes are not covered by exactly-once retries. */
public final class Auth {
    private final Client client;

    Auth(Client client) {
        this.client = client;
    }

    /** Enables authentication, which needs a user {@code root} with the role {@code root}. */
    public CompletableFuture<Void> enable() {
        return change(Method.AUTH_ENABLE, AuthEnableRequest.newBuilder());
    }

    public CompletableFuture<Void> disable() {
        return change(Method.AUTH_DISABLE, AuthDisableRequest.newBuilder());
    }

    public CompletableFuture<Boolean> isEnabled() {
        return client.call(Method.AUTH_STATUS, AuthStatusRequest.getDefaultInstance(), AuthStatusResponse.parser(),
                AuthStatusResponse::getEnabled);
    }

    public CompletableFuture<Void> addUser(String user, String password) {
        return change(Method.USER_ADD, AuthUserAddRequest.newBuilder().setName(name("user", user))
                .setPassword(name("password", password)));
    }

    /** Adds a user without a password, who is identified by a CURVE key or a certificate. */
    public CompletableFuture<Void> addUser(String user) {
        return change(Method.USER_ADD, AuthUserAddRequest.newBuilder().setName(name("user", user))
                .setOptions(UserAddOptions.newBuilder().setNoPassword(true)));
    }

    public CompletableFuture<Void> deleteUser(String user) {
        return change(Method.USER_DELETE, AuthUserDeleteRequest.newBuilder().setName(name("user", user)));
    }

    public CompletableFuture<Void> changePassword(String user, String password) {
        return change(Method.USER_CHANGE_PASSWORD, AuthUserChangePasswordRequest.newBuilder()
                .setName(name("user", user)).setPassword(name("password", password)));
    }

    public CompletableFuture<List<String>> users() {
        return client.call(Method.USER_LIST, AuthUserListRequest.getDefaultInstance(), AuthUserListResponse.parser(),
                AuthUserListResponse::getUsersList);
    }

    public CompletableFuture<List<String>> rolesOf(String user) {
        return client.call(Method.USER_GET, AuthUserGetRequest.newBuilder().setName(name("user", user)).build(),
                AuthUserGetResponse.parser(), AuthUserGetResponse::getRolesList);
    }

    public CompletableFuture<Void> grantRole(String user, String role) {
        return change(Method.USER_GRANT_ROLE,
                AuthUserGrantRoleRequest.newBuilder().setUser(name("user", user)).setRole(name("role", role)));
    }

    public CompletableFuture<Void> revokeRole(String user, String role) {
        return change(Method.USER_REVOKE_ROLE,
                AuthUserRevokeRoleRequest.newBuilder().setName(name("user", user)).setRole(name("role", role)));
    }

    public CompletableFuture<Void> addRole(String role) {
        return change(Method.ROLE_ADD, AuthRoleAddRequest.newBuilder().setName(name("role", role)));
    }

    public CompletableFuture<Void> deleteRole(String role) {
        return change(Method.ROLE_DELETE, AuthRoleDeleteRequest.newBuilder().setRole(name("role", role)));
    }

    public CompletableFuture<List<String>> roles() {
        return client.call(Method.ROLE_LIST, AuthRoleListRequest.getDefaultInstance(), AuthRoleListResponse.parser(),
                AuthRoleListResponse::getRolesList);
    }

    public CompletableFuture<List<Permission>> permissionsOf(String role) {
        return client.call(Method.ROLE_GET, AuthRoleGetRequest.newBuilder().setRole(name("role", role)).build(),
                AuthRoleGetResponse.parser(), AuthRoleGetResponse::getPermList);
    }

    public CompletableFuture<Void> grantPermission(String role, Permission.Type type, Keys keys) {
        return change(Method.ROLE_GRANT_PERMISSION, AuthRoleGrantPermissionRequest.newBuilder()
                .setName(name("role", role))
                .setPerm(Permission.newBuilder().setPermType(type).setKey(keys.key()).setRangeEnd(keys.end())));
    }

    public CompletableFuture<Void> revokePermission(String role, Keys keys) {
        return change(Method.ROLE_REVOKE_PERMISSION, AuthRoleRevokePermissionRequest.newBuilder()
                .setRole(name("role", role)).setKey(keys.key()).setRangeEnd(keys.end()));
    }

    private CompletableFuture<Void> change(Method method, MessageLite.Builder request) {
        return client.call(method, request.build(), HeaderResponse.parser(), response -> null);
    }

    static String name(String what, String name) {
        if (Arguments.utf8(what, name).isEmpty()) {
            throw new IllegalArgumentException(what + " must not be empty");
        }
        return name;
    }
}
