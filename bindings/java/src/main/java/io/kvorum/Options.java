package io.kvorum;

import io.kvorum.proto.AuthenticateRequest;
import java.util.List;
import java.util.concurrent.Executor;

/** The validated settings of a client. {@code credentials}, {@code curve} and {@code executor} can be null. */
record Options(List<Address> endpoints, boolean discover, boolean spread, boolean exactlyOnce,
        AuthenticateRequest credentials, CurveKeys curve, Executor executor) { }
