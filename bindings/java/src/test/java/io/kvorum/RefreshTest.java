package io.kvorum;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.kvorum.proto.Endpoint;
import io.kvorum.proto.HelloResponse;
import io.kvorum.proto.RangeRequest;
import io.kvorum.proto.RangeResponse;
import io.kvorum.proto.ResponseHeader;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

/** The refresh of the members in an idle client that has no connection, and whose first endpoint is out of order. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class RefreshTest {
    private static final ResponseHeader HEADER = ResponseHeader.newBuilder().setClusterId(7).build();
    private static final HelloResponse HELLO = HelloResponse.newBuilder().setHeader(HEADER).setRequestBytesMax(1 << 20)
            .addMembers(Endpoint.newBuilder().setMemberId(1).setNative("tcp://127.0.0.1:1"))
            .addMembers(Endpoint.newBuilder().setMemberId(2).setNative("tcp://127.0.0.1:2")).build();

    private final FakeNode first = new FakeNode();
    private final FakeNode second = new FakeNode();
    private final Loop loop = new Loop(null);
    private final List<Address> endpoints =
            List.of(Address.parse(first.endpoint).orElseThrow(), Address.parse(second.endpoint).orElseThrow());
    private final Members members = new Members(endpoints, true, false);
    private final Calls calls = new Calls(loop, new Options(endpoints, true, false, false, null, null, null), members,
            new Login(loop, null, reason -> { }), reason -> { });

    private <T> T inLoop(Supplier<T> task) {
        return CompletableFuture.supplyAsync(task, loop::execute).join();
    }

    private void failFirst() {
        first.fail(first.expect(Method.HELLO), Errors.UNAVAILABLE, "etcdserver: server stopped");
    }

    @BeforeEach
    void refresh() {
        members.isOurs(HEADER);
        loop.launch(calls::send, calls::abort);
        loop.execute(calls::refreshMembers);
        failFirst();
    }

    @AfterEach
    void stop() {
        loop.execute(loop::stop);
        first.close();
        second.close();
    }

    @Test
    void aCallWaitsNeitherForTheDialNorForTheBackOffOfARefresh() {
        second.expect(Method.HELLO);
        assertEquals(endpoints.get(0), inLoop(() -> members.next(loop.now()).address));
        Call<RangeResponse> call = inLoop(() ->
                calls.call(Method.RANGE, RangeRequest.getDefaultInstance(), RangeResponse.parser(), 60 * Loop.SECOND));
        first.reply(first.expect(Method.HELLO), HELLO);
        first.reply(first.expect(Method.RANGE), RangeResponse.getDefaultInstance());
        call.join();
    }

    @Test
    void aRefreshLearnsTheMembersFromAnyEndpoint() {
        second.reply(second.expect(Method.HELLO), HELLO); // to the scout
        failFirst();
        second.reply(second.expect(Method.HELLO), HELLO); // to the new link
        second.expect(Method.HELLO);
        assertEquals(4, inLoop(() -> members.all().size()));
    }
}
