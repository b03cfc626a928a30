import { checkOptions, choice, text } from "./arguments";
import { CALL_OPTIONS, type CallOptions } from "./deadline";
import type * as pb from "./generated/etcd";
import { type Keys, selection } from "./keys";
import type { Channel } from "./transport/channel";
import { type Method, methods } from "./transport/methods";

export type Access = "read" | "write" | "readwrite";

export interface Permission {
  access: Access;
  keys: Keys;
}

const ACCESS: Record<Access, pb.Permission_Type> = { read: 0, write: 1, readwrite: 2 };

/** Manages users and roles. The changes are not resent, so they can end with an AmbiguousError. */
export class Auth {
  readonly #channel: Channel;

  /** @internal */
  constructor(channel: Channel) {
    this.#channel = channel;
  }

  /** Needs a user `root` with the role `root`. */
  async enable(options?: CallOptions): Promise<void> {
    await this.#call(methods.authEnable, {}, options);
  }

  async disable(options?: CallOptions): Promise<void> {
    await this.#call(methods.authDisable, {}, options);
  }

  async isEnabled(options?: CallOptions): Promise<boolean> {
    return (await this.#call(methods.authStatus, {}, options)).enabled;
  }

  /** A user whose password is null can only be identified by a key or certificate. */
  async addUser(user: string, password: string | null, options?: CallOptions): Promise<void> {
    const secret = password === null ? { options: { noPassword: true } } : { password: checkPassword(password) };
    await this.#call(methods.userAdd, { name: text("user", user), ...secret }, options);
  }

  async deleteUser(user: string, options?: CallOptions): Promise<void> {
    await this.#call(methods.userDelete, { name: text("user", user) }, options);
  }

  async changePassword(user: string, password: string, options?: CallOptions): Promise<void> {
    await this.#call(
      methods.userChangePassword,
      { name: text("user", user), password: checkPassword(password) },
      options,
    );
  }

  async users(options?: CallOptions): Promise<string[]> {
    return (await this.#call(methods.userList, {}, options)).users;
  }

  async rolesOf(user: string, options?: CallOptions): Promise<string[]> {
    return (await this.#call(methods.userGet, { name: text("user", user) }, options)).roles;
  }

  async grantRole(user: string, role: string, options?: CallOptions): Promise<void> {
    await this.#call(methods.userGrantRole, { user: text("user", user), role: text("role", role) }, options);
  }

  async revokeRole(user: string, role: string, options?: CallOptions): Promise<void> {
    await this.#call(methods.userRevokeRole, { name: text("user", user), role: text("role", role) }, options);
  }

  async addRole(role: string, options?: CallOptions): Promise<void> {
    await this.#call(methods.roleAdd, { name: text("role", role) }, options);
  }

  async deleteRole(role: string, options?: CallOptions): Promise<void> {
    await this.#call(methods.roleDelete, { role: text("role", role) }, options);
  }

  async roles(options?: CallOptions): Promise<string[]> {
    return (await this.#call(methods.roleList, {}, options)).roles;
  }

  async permissionsOf(role: string, options?: CallOptions): Promise<Permission[]> {
    const { perm } = await this.#call(methods.roleGet, { role: text("role", role) }, options);
    return perm.map(({ permType, key, rangeEnd }) => ({
      access: (Object.keys(ACCESS) as Access[])[permType],
      keys: rangeEnd.length ? { key, end: rangeEnd } : key,
    }));
  }

  async grantPermission(role: string, access: Access, keys: Keys, options?: CallOptions): Promise<void> {
    const perm = { permType: choice("access", access, ACCESS), ...selection(keys) };
    await this.#call(methods.roleGrantPermission, { name: text("role", role), perm }, options);
  }

  async revokePermission(role: string, keys: Keys, options?: CallOptions): Promise<void> {
    await this.#call(methods.roleRevokePermission, { role: text("role", role), ...selection(keys) }, options);
  }

  #call<Request, Response>(
    method: Method<Request, Response>,
    request: pb.DeepPartial<Request>,
    options: CallOptions = {},
  ): Promise<Response> {
    checkOptions(options, CALL_OPTIONS);
    return this.#channel.call(method, method.request.create(request), options);
  }
}

/** The error does not show the value. */
export function checkPassword(password: string): string {
  if (typeof password === "string" && password) return password;
  throw new TypeError("password must be a nonempty string");
}
