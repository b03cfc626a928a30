package io.kvorum;

/** The calls of the protocol that this client makes, with their numbers. */
enum Method {
    HELLO(1, Resend.ALWAYS),
    RANGE(2, Resend.ALWAYS),
    PUT(3, Resend.IN_SESSION),
    DELETE_RANGE(4, Resend.IN_SESSION),
    TXN(5, Resend.IN_SESSION),
    READ_ONLY_TXN(5, Resend.ALWAYS),
    COMPACT(6, Resend.NEVER),
    WATCH(7, Resend.ALWAYS),
    LEASE_GRANT(8, Resend.IN_SESSION),
    LEASE_REVOKE(9, Resend.IN_SESSION),
    LEASE_KEEP_ALIVE(10, Resend.ALWAYS),
    LEASE_TIME_TO_LIVE(11, Resend.ALWAYS),
    MEMBER_LIST(13, Resend.ALWAYS),
    STATUS(18, Resend.ALWAYS),
    RANGE_STREAM(26, Resend.ALWAYS),
    AUTH_ENABLE(27, Resend.NEVER),
    AUTH_DISABLE(28, Resend.NEVER),
    AUTH_STATUS(29, Resend.ALWAYS),
    AUTHENTICATE(30, Resend.ALWAYS),
    USER_ADD(31, Resend.NEVER),
    USER_GET(32, Resend.ALWAYS),
    USER_LIST(33, Resend.ALWAYS),
    USER_DELETE(34, Resend.NEVER),
    USER_CHANGE_PASSWORD(35, Resend.NEVER),
    USER_GRANT_ROLE(36, Resend.NEVER),
    USER_REVOKE_ROLE(37, Resend.NEVER),
    ROLE_ADD(38, Resend.NEVER),
    ROLE_GET(39, Resend.ALWAYS),
    ROLE_LIST(40, Resend.ALWAYS),
    ROLE_DELETE(41, Resend.NEVER),
    ROLE_GRANT_PERMISSION(42, Resend.NEVER),
    ROLE_REVOKE_PERMISSION(43, Resend.NEVER),
    SESSION_OPEN(44, Resend.ALWAYS),
    SESSION_CLOSE(45, Resend.ALWAYS);

    /** When a request may be sent again after an attempt whose outcome is unknown. */
    enum Resend { ALWAYS, IN_SESSION, NEVER }

    final int number;
    final Resend resend;

    Method(int number, Resend resend) {
        this.number = number;
        this.resend = resend;
    }

    /** Whether a member serves the call without a leader. */
    boolean isLocal() {
        return this == HELLO || this == STATUS || this == MEMBER_LIST;
    }

    /** Whether the call overtakes the application's, so that a backlog cannot cost a lease or a login. */
    boolean isUrgent() {
        return this == LEASE_KEEP_ALIVE || this == AUTHENTICATE || this == SESSION_OPEN;
    }
}
