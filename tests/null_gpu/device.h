// What the parts of the null GPU share. See __init__.py for its purpose.
//
// Functions declare their parameters only up to the last one that they use. C's calling convention ignores the rest.
#pragma once
#include <stdbool.h>
#include <stddef.h>
#include <stdlib.h>

typedef void *Handle;  // a stream, an event, a kernel, or anything else whose content is the driver's business

#define SUCCEEDS(name) int name() { return 0; }
#define CREATES(name) int name(Handle *handle) { *handle = calloc(1, 64); return 0; }
#define ANSWERS(name, type, value) int name(type *answer) { *answer = value; return 0; }

// What Python reads, in the order of `Counts`.
extern struct Counts {
    long launches;  // kernels, copies and calls of libraries, also those in replayed graphs
    long replays;
    long waits;     // of the host for the device
    long faults;    // calls that a real GPU refuses, or on which it computes something else than was meant
} null_gpu_counts;
#define COUNT(field, number) __atomic_add_fetch(&null_gpu_counts.field, number, __ATOMIC_RELAXED)

extern __thread int current_card;
extern __thread bool reads_status;  // whether the next copy to the host is a solver's status, which must be 0

size_t card_bytes(int card);
int card_architecture(int card);      // such as 90 for sm_90
int fail(int error);                  // makes it the thread's last error, and returns it
int report_fault(const char *what, int error);
int enqueue(Handle stream);           // counts one launch, or adds it to the graph that is being captured
int forbid_in_capture(const char *call);
bool is_captured(Handle stream);
