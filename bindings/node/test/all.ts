// One process runs all tests, because loading the modules costs more than most of the tests.
import "./arguments.test";
import "./cancel.test";
import "./curve.test";
import "./endpoints.test";
import "./event-loop.test";
import "./lease.test";
import "./limits.test";
import "./namespace.test";
import "./protocol.test";
import "./resend.test";
import "./runtime.test";
import "./update.test";
import "./view.test";
import "./watch.test";
