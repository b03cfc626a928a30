// One process runs all tests, because loading the modules costs more than most of the tests.
import "./arguments.test";
import "./cancel.test";
import "./curve.test";
import "./lease.test";
import "./protocol.test";
import "./resend.test";
import "./watch.test";
