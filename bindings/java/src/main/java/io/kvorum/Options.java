package io.kvorum;

import io.kvorum.proto.AuthenticateRequest;
import java.util.List;

/** The validated settings of a client. {@code credentials} and {@code curve} can be null. */
record Options(List<Address> endpoints, boolean discover, boolean exactlyOnce, AuthenticateRequest credentials,
        CurveKeys curve) { }
