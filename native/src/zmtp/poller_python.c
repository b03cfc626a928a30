/* poller_wait, poller_take and poller_send as functions of Python. native/poller.py says what they take and return.
 *
 * A process calls them in every turn, with cold caches. Through cffi, each argument and each field of a result is a step of
 * the interpreter, and that took an eighth of a raft process's time. Everything else of poller.h goes through cffi. */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030b0000
#include <Python.h>
#include <errno.h>

#include "poller.h"

/* The `self` of the functions is a tuple: the poller's address, and the object that frees the poller when it ends. */
static struct poller *poller_of(PyObject *self) {
    return PyLong_AsVoidPtr(PyTuple_GetItem(self, 0));
}

/* Raise zmq.ZMQError. */
static PyObject *fail(int number) {
    PyObject *zmq = PyImport_ImportModule("zmq");
    PyObject *error = zmq ? PyObject_CallMethod(zmq, "ZMQError", "i", number) : NULL;
    if (error) PyErr_SetObject((PyObject *)Py_TYPE(error), error);
    Py_XDECREF(error);
    Py_XDECREF(zmq);
    return NULL;
}

static PyObject *python_wait(PyObject *self, PyObject *arguments) {
    unsigned long long which;
    int milliseconds;
    if (!PyArg_ParseTuple(arguments, "Ki", &which, &milliseconds)) return NULL;
    struct poller *p = poller_of(self);
    uint64_t ready;
    PyThreadState *thread = PyEval_SaveThread();
    int error = poller_wait(p, which, milliseconds, &ready) < 0 ? errno : 0;
    PyEval_RestoreThread(thread);
    if (error && error != EINTR) return fail(error);
    if (PyErr_CheckSignals()) return NULL; /* a compiled loop has no other place where signal handlers surely run */
    return PyLong_FromUnsignedLongLong(ready);
}

/* The message that begins at `parts`, as a list of bytes. */
static PyObject *message_of(const struct zmtp_part *parts) {
    int count = 1;
    while (!parts[count - 1].last) count++;
    PyObject *message = PyList_New(count);
    for (int i = 0; message && i < count; i++) {
        PyObject *part = PyBytes_FromStringAndSize(parts[i].data, (Py_ssize_t)parts[i].size);
        if (!part || PyList_SetItem(message, i, part)) Py_CLEAR(message);
    }
    return message;
}

static PyObject *python_take(PyObject *self, PyObject *arguments) {
    int source, dry;
    if (!PyArg_ParseTuple(arguments, "i", &source)) return NULL;
    const struct zmtp_part *parts;
    int count = poller_take(poller_of(self), source, &parts, &dry);
    if (count < 0) return fail(errno);
    PyObject *messages = PyList_New(0);
    for (int i = 0; messages && i < count; i++) {
        if (i && !parts[i - 1].last) continue;
        PyObject *message = message_of(parts + i);
        if (!message || PyList_Append(messages, message)) Py_CLEAR(messages);
        Py_XDECREF(message);
    }
    PyObject *result = messages ? PyTuple_Pack(2, messages, dry ? Py_False : Py_True) : NULL;
    Py_XDECREF(messages);
    return result;
}

/* The end of a loan. The caller may or may not hold the GIL. */
static void release_bytes(void *bytes) {
    PyGILState_STATE state = PyGILState_Ensure();
    Py_DECREF((PyObject *)bytes);
    PyGILState_Release(state);
}

static PyObject *python_send(PyObject *self, PyObject *arguments, PyObject *keywords) {
    static char *names[] = {"source", "head", "body", "to", "blocking", NULL};
    int source, blocking = 0;
    PyObject *bytes;
    const char *body = "", *to = "";
    Py_ssize_t body_size = 0, to_size = 0;
    if (!PyArg_ParseTupleAndKeywords(arguments, keywords, "iS|y#y#p", names, &source, &bytes, &body, &body_size, &to,
                                     &to_size, &blocking))
        return NULL;
    struct poller *p = poller_of(self);
    struct zmtp *z = poller_zmtp(p, source);
    const struct zmtp_loan head = {PyBytes_AsString(bytes), (size_t)PyBytes_Size(bytes), release_bytes, bytes};
    bool is_lent = z && !body_size && zmtp_borrows(z, to, (size_t)to_size, head.size);
    if (is_lent) Py_INCREF(bytes);
    PyThreadState *thread = PyEval_SaveThread();
    int error = is_lent ? zmtp_lend(z, to, (size_t)to_size, &head)
                        : poller_send(p, source, to, (size_t)to_size, head.data, head.size, body, (size_t)body_size, blocking);
    PyEval_RestoreThread(thread);
    return error && error != EAGAIN && error != EHOSTUNREACH ? fail(error) : PyLong_FromLong(error);
}

static PyObject *python_functions(PyObject *Py_UNUSED(module), PyObject *self) {
    static PyMethodDef wait = {"wait", python_wait, METH_VARARGS, NULL}, take = {"take", python_take, METH_VARARGS, NULL},
                       send = {"send", (PyCFunction)(void (*)(void))python_send, METH_VARARGS | METH_KEYWORDS, NULL};
    PyObject *address, *owner;
    if (!PyArg_ParseTuple(self, "O!O", &PyLong_Type, &address, &owner)) return NULL;
    return Py_BuildValue("NNN", PyCFunction_New(&wait, self), PyCFunction_New(&take, self), PyCFunction_New(&send, self));
}

PyObject *poller_cffi_module(void); /* cffi's PyInit__poller: native/build.py renames it */

PyMODINIT_FUNC PyInit__poller(void) {
    static PyMethodDef more[] = {{"functions", python_functions, METH_VARARGS, NULL}, {0}};
    PyObject *module = poller_cffi_module();
    if (module && PyModule_AddFunctions(module, more)) Py_CLEAR(module);
    return module;
}
