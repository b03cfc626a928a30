/** Obtains the auth token, and replaces it when a node rejects it. */
import { type Deadline, loginBackoff, shared } from "../deadline";
import { hasText, isOutage, Text } from "../errors";

/** The first and the longest timeout of a login. It doubles until one succeeds, because all members may be slow. */
const TIMEOUT_MILLISECONDS = 5000;
const MAX_TIMEOUT_MILLISECONDS = 60_000;

export class Login {
  /** "" if requests need no token, and undefined if the client has to log in. */
  token: string | undefined;
  /** The attempts since the last success that were rate-limited. */
  #rateLimits = 0;
  #retryAt = 0;
  #timeout = TIMEOUT_MILLISECONDS;

  /** @param authenticate Requests a token. It is absent if the client has no password. */
  constructor(private readonly authenticate?: (timeout: number) => Promise<string>) {
    this.token = authenticate ? undefined : "";
  }

  async obtain(deadline: Deadline): Promise<string> {
    while (this.token === undefined) {
      const wait = this.#retryAt - performance.now();
      if (wait > 0) {
        deadline.cause = Text.tooManyRequests;
        await deadline.sleep(wait);
      } else {
        await deadline.wait(this.#logIn);
      }
    }
    return this.token;
  }

  /** Whether a request that carried `token` can succeed after this error. Drops the token if that is the cause. */
  rejected(error: unknown, token: string): boolean {
    const usersChanged = hasText(error, Text.authOldRevision);
    const needsLogin = usersChanged || hasText(error, Text.invalidToken) || (!token && hasText(error, Text.noUser));
    // Without a password, the node identifies the user by the CURVE key, and does so again for the next attempt.
    if (!needsLogin || !this.authenticate) return usersChanged;
    if (this.token === token) this.token = undefined;
    return true;
  }

  readonly #logIn = shared(async () => {
    try {
      this.token = await this.authenticate?.(this.#timeout);
      this.#rateLimits = 0;
      this.#timeout = TIMEOUT_MILLISECONDS;
    } catch (error) {
      if (hasText(error, Text.authNotEnabled)) {
        this.token = "";
      } else if (hasText(error, Text.tooManyRequests)) {
        this.#retryAt = performance.now() + loginBackoff(++this.#rateLimits);
      } else {
        if (isOutage(error)) this.#timeout = Math.min(this.#timeout * 2, MAX_TIMEOUT_MILLISECONDS);
        throw error;
      }
    }
  });
}
