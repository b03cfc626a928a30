/* key_cache_get, key_cache_set, encode_put and a term of HashKV as functions of Python. native/_fast_path.pyi says what
 * they take and return.
 *
 * They are called for each row, by a put in a transaction up to eight times. Through cffi, each call converts every
 * argument in several steps, and releases and takes the GIL, which took a fifth of apply's time. Everything else goes
 * through cffi. */
#define PY_SSIZE_T_CLEAN
#define Py_LIMITED_API 0x030b0000
#include <Python.h>

#include "crc32c.h"
#include "key_cache.h"
#include "row_encoder.h"

enum { NUMBERS = 5, STACK_BYTES = 4096 };

static bool has_arguments(Py_ssize_t count, Py_ssize_t expected) {
    if (count != expected) PyErr_Format(PyExc_TypeError, "expected %zd arguments, got %zd", expected, count);
    return count == expected;
}

/* A revision, a version and a lease are each an int64. */
static bool read_numbers(PyObject *const *arguments, uint64_t *numbers) {
    for (int i = 0; i < NUMBERS; i++) {
        long long number = PyLong_AsLongLong(arguments[i]);
        if (number == -1 && PyErr_Occurred()) return false;
        numbers[i] = (uint64_t)number;
    }
    return true;
}

/* The `self` of `get` and `set` is a tuple: the cache's address, and the object that frees the cache when it ends. */
static struct key_cache *cache_of(PyObject *self) {
    return PyLong_AsVoidPtr(PyTuple_GetItem(self, 0));
}

static PyObject *python_get(PyObject *self, PyObject *argument) {
    struct key_meta meta;
    char *key;
    Py_ssize_t size;
    if (PyBytes_AsStringAndSize(argument, &key, &size)) return NULL;
    if (!key_cache_get(cache_of(self), (const uint8_t *)key, (size_t)size, &meta)) Py_RETURN_NONE;
    const int64_t numbers[NUMBERS] = {(int64_t)meta.numbers[KEY_VERSION], (int64_t)meta.numbers[KEY_CREATE],
                                      (int64_t)meta.numbers[KEY_MOD], meta.lease, (int64_t)meta.bytes};
    PyObject *result = PyTuple_New(NUMBERS);
    for (int i = 0; result && i < NUMBERS; i++) {
        PyObject *number = PyLong_FromLongLong(numbers[i]);
        if (!number || PyTuple_SetItem(result, i, number)) Py_CLEAR(result);
    }
    return result;
}

static PyObject *python_set(PyObject *self, PyObject *const *arguments, Py_ssize_t count) {
    uint64_t n[NUMBERS];
    char *key;
    Py_ssize_t size;
    if (!has_arguments(count, 1 + NUMBERS) || PyBytes_AsStringAndSize(arguments[0], &key, &size) ||
        !read_numbers(arguments + 1, n))
        return NULL;
    key_cache_set(cache_of(self), (const uint8_t *)key, (size_t)size, n[0], n[1], n[2], (int64_t)n[3], (uint32_t)n[4]);
    Py_RETURN_NONE;
}

/* The parts of encode_put's output. The event consists of its head and the KeyValue. */
static PyObject *parts_of(const char *rows, const uint32_t *ends) {
    const uint32_t bounds[][2] = {{0, ends[0]}, {ends[0], ends[1]}, {ends[1], ends[2]}, {ends[2], ends[3]}, {ends[1], ends[3]}};
    const int count = sizeof bounds / sizeof *bounds;
    PyObject *parts = PyTuple_New(count);
    for (int i = 0; parts && i < count; i++) {
        PyObject *part = PyBytes_FromStringAndSize(rows + bounds[i][0], bounds[i][1] - bounds[i][0]);
        if (!part || PyTuple_SetItem(parts, i, part)) Py_CLEAR(parts);
    }
    return parts;
}

static PyObject *python_put_rows(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count) {
    uint64_t n[NUMBERS];
    uint32_t ends[ROW_ENDS];
    char *key, *value, stack[STACK_BYTES];
    Py_ssize_t key_size, value_size;
    if (!has_arguments(count, 2 + NUMBERS) || PyBytes_AsStringAndSize(arguments[0], &key, &key_size) ||
        PyBytes_AsStringAndSize(arguments[1], &value, &value_size) || !read_numbers(arguments + 2, n))
        return NULL;
    size_t size = ROW_BYTES_MORE + 4 * (size_t)key_size + (size_t)value_size;
    if (size > UINT32_MAX) return PyErr_Format(PyExc_OverflowError, "the rows of a put cannot have %zu bytes", size);
    char *rows = size <= sizeof stack ? stack : PyMem_Malloc(size);
    if (!rows) return PyErr_NoMemory();
    encode_put((const uint8_t *)key, (size_t)key_size, (const uint8_t *)value, (size_t)value_size, n[0], n[1], n[2], n[3],
               (uint32_t)n[4], (uint8_t *)rows, ends);
    PyObject *parts = parts_of(rows, ends);
    if (rows != stack) PyMem_Free(rows);
    return parts;
}

static PyObject *python_squared_crc(PyObject *Py_UNUSED(module), PyObject *const *arguments, Py_ssize_t count) {
    char *first, *second;
    Py_ssize_t first_size, second_size;
    if (!has_arguments(count, 3) || PyBytes_AsStringAndSize(arguments[0], &first, &first_size) ||
        PyBytes_AsStringAndSize(arguments[1], &second, &second_size))
        return NULL;
    long long modulus = PyLong_AsLongLong(arguments[2]);
    if (modulus <= 0) return PyErr_Occurred() ? NULL : PyErr_Format(PyExc_ValueError, "the modulus must be positive");
    uint64_t crc = crc32c(crc32c(0, first, (size_t)first_size), second, (size_t)second_size);
    return PyLong_FromUnsignedLongLong(crc * crc % (uint64_t)modulus);
}

static PyObject *python_cache_functions(PyObject *Py_UNUSED(module), PyObject *self) {
    static PyMethodDef get = {"get", python_get, METH_O, NULL},
                       set = {"set", (PyCFunction)(void (*)(void))python_set, METH_FASTCALL, NULL};
    PyObject *address, *owner;
    if (!PyArg_ParseTuple(self, "O!O", &PyLong_Type, &address, &owner)) return NULL;
    return Py_BuildValue("NN", PyCFunction_New(&get, self), PyCFunction_New(&set, self));
}

PyObject *fast_path_cffi_module(void); /* cffi's PyInit__fast_path: native/build.py renames it */

PyMODINIT_FUNC PyInit__fast_path(void) {
    static PyMethodDef more[] = {{"cache_functions", python_cache_functions, METH_VARARGS, NULL},
                                 {"put_rows", (PyCFunction)(void (*)(void))python_put_rows, METH_FASTCALL, NULL},
                                 {"squared_crc", (PyCFunction)(void (*)(void))python_squared_crc, METH_FASTCALL, NULL},
                                 {0}};
    PyObject *module = fast_path_cffi_module();
    if (module && PyModule_AddFunctions(module, more)) Py_CLEAR(module);
    return module;
}
