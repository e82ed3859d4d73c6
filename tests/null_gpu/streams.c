// Streams, events, kernels and graphs, with CUDA's rules for what may happen while a graph is being captured.
#include <driver_types.h>
#include <pthread.h>
#include <stdio.h>

#include "device.h"

typedef struct { long capture; } Event;  // the capture in which it was recorded, or 0
typedef struct { long launches; } Graph;

static struct {
    Handle stream;  // NULL unless a capture is under way
    pthread_t thread;
    enum cudaStreamCaptureMode mode;
    long number;
    bool is_invalid;
    Graph graph;
} capture;
static __thread enum cudaStreamCaptureMode thread_mode;

bool is_captured(Handle stream) { return capture.stream && stream == capture.stream; }
static bool is_capturing_thread(void) { return capture.stream && pthread_equal(capture.thread, pthread_self()); }

// With the error 0, the call succeeds as it would on a real GPU, although it is a mistake.
int report_fault(const char *what, int error) {
    COUNT(faults, 1);
    fprintf(stderr, "null GPU: %s\n", what);
    capture.is_invalid |= error != 0;
    return error ? fail(error) : 0;
}

int forbid_in_capture(const char *call) {
    bool is_relaxed = thread_mode == cudaStreamCaptureModeRelaxed || capture.mode == cudaStreamCaptureModeRelaxed;
    bool is_affected = is_capturing_thread() || (capture.stream && capture.mode == cudaStreamCaptureModeGlobal);
    if (is_relaxed || !is_affected) return 0;
    char what[100];
    snprintf(what, sizeof what, "%s during a capture", call);
    return report_fault(what, cudaErrorStreamCaptureUnsupported);
}

int enqueue(Handle stream) {
    if (is_captured(stream)) {
        capture.graph.launches++;
        return 0;
    }
    COUNT(launches, 1);
    return is_capturing_thread() ? report_fault("work on another stream is missing in the graph", 0) : 0;
}

// Streams and events

CREATES(cudaStreamCreate)
CREATES(cudaStreamCreateWithFlags)
CREATES(cudaStreamCreateWithPriority)
CREATES(cudaEventCreate)
CREATES(cudaEventCreateWithFlags)
SUCCEEDS(cudaStreamDestroy)
SUCCEEDS(cudaStreamQuery)
SUCCEEDS(cudaEventDestroy)
ANSWERS(cudaEventElapsedTime, float, 1)

int cudaStreamGetPriority(Handle, int *priority) { return *priority = 0; }

int cudaDeviceGetStreamPriorityRange(int *least, int *greatest) {
    *least = 0;
    *greatest = -5;
    return 0;
}

int cudaEventRecord(Event *event, Handle stream) {
    event->capture = is_captured(stream) ? capture.number : 0;
    return 0;
}

int cudaEventRecordWithFlags(Event *event, Handle stream) { return cudaEventRecord(event, stream); }
int cudaEventQuery() { return forbid_in_capture("cudaEventQuery"); }

int cudaStreamWaitEvent(Handle stream, Event *event) {
    bool crosses = capture.stream && is_captured(stream) != (event->capture == capture.number);
    return crosses ? report_fault("a stream waits across the border of a capture", cudaErrorStreamCaptureIsolation) : 0;
}

static int wait_for_device(const char *call, bool includes_capture) {
    COUNT(waits, 1);
    if (includes_capture) return report_fault("the host waits for a capture", cudaErrorStreamCaptureUnsupported);
    return forbid_in_capture(call);
}

int cudaEventSynchronize() { return wait_for_device("cudaEventSynchronize", false); }
int cudaStreamSynchronize(Handle stream) { return wait_for_device("cudaStreamSynchronize", is_captured(stream)); }
int cudaDeviceSynchronize(void) { return wait_for_device("cudaDeviceSynchronize", capture.stream); }

// Graphs

int cudaThreadExchangeStreamCaptureMode(enum cudaStreamCaptureMode *mode) {
    enum cudaStreamCaptureMode before = thread_mode;
    thread_mode = *mode;
    *mode = before;
    return 0;
}

int cudaStreamBeginCapture(Handle stream, enum cudaStreamCaptureMode mode) {
    if (capture.stream) return report_fault("a capture begins during another one", cudaErrorIllegalState);
    capture = (typeof(capture)){.stream = stream, .thread = pthread_self(), .mode = mode, .number = capture.number + 1};
    return 0;
}

int cudaStreamEndCapture(Handle, Graph **graph) {
    capture.stream = NULL;
    *graph = NULL;
    if (capture.is_invalid) return fail(cudaErrorStreamCaptureInvalidated);
    *graph = malloc(sizeof(Graph));
    **graph = capture.graph;
    return 0;
}

int cudaStreamIsCapturing(Handle stream, enum cudaStreamCaptureStatus *status) {
    *status = is_captured(stream) ? cudaStreamCaptureStatusActive : cudaStreamCaptureStatusNone;
    return 0;
}

int cuStreamIsCapturing(Handle stream, enum cudaStreamCaptureStatus *status) {
    return cudaStreamIsCapturing(stream, status);
}

int cudaStreamGetCaptureInfo(Handle stream, enum cudaStreamCaptureStatus *status, long *number, Graph **graph, void *,
                             void *, size_t *dependencies) {
    if (number) *number = capture.number;
    if (graph) *graph = &capture.graph;
    if (dependencies) *dependencies = 0;
    return cudaStreamIsCapturing(stream, status);
}

int cudaGraphGetNodes(Graph *graph, void *, size_t *count) {
    *count = graph->launches;
    return 0;
}

int cudaGraphInstantiate(Graph **executable, Graph *graph) {
    *executable = graph;
    return 0;
}

int cudaGraphInstantiateWithFlags(Graph **executable, Graph *graph) { return cudaGraphInstantiate(executable, graph); }

int cudaGraphLaunch(Graph *graph) {
    COUNT(replays, 1);
    COUNT(launches, graph->launches);
    return 0;
}

SUCCEEDS(cudaGraphDestroy)
SUCCEEDS(cudaGraphExecDestroy)
CREATES(cudaUserObjectCreate)
SUCCEEDS(cudaUserObjectRelease)
SUCCEEDS(cudaGraphRetainUserObject)

// Kernels of torch

static int launch(dim3 grid, dim3 block, Handle stream) {
    bool is_empty = !(grid.x && grid.y && grid.z);
    if (is_empty || grid.y > 65535 || grid.z > 65535 || block.x * block.y * block.z > 1024) {
        return report_fault("a kernel's grid or block is out of range", cudaErrorInvalidConfiguration);
    }
    return enqueue(stream);
}

static __thread cudaLaunchConfig_t pushed;  // the arguments between <<< and >>>

int __cudaPushCallConfiguration(dim3 grid, dim3 block, size_t shared_bytes, Handle stream) {
    pushed = (cudaLaunchConfig_t){grid, block, shared_bytes, stream};
    return 0;
}

int __cudaPopCallConfiguration(dim3 *grid, dim3 *block, size_t *shared_bytes, Handle *stream) {
    *grid = pushed.gridDim;
    *block = pushed.blockDim;
    *shared_bytes = pushed.dynamicSmemBytes;
    *stream = pushed.stream;
    return 0;
}

int __cudaGetKernel(Handle *kernel, Handle function) {
    *kernel = function;
    return 0;
}

int __cudaLaunchKernel(Handle, dim3 grid, dim3 block, void *, size_t, Handle stream) { return launch(grid, block, stream); }
int cudaLaunchKernel(Handle, dim3 grid, dim3 block, void *, size_t, Handle stream) { return launch(grid, block, stream); }
int cudaLaunchKernelExC(cudaLaunchConfig_t *config) { return launch(config->gridDim, config->blockDim, config->stream); }

int cudaFuncGetAttributes(struct cudaFuncAttributes *attributes) {
    int version = card_architecture(current_card);
    *attributes = (struct cudaFuncAttributes){
        .ptxVersion = version, .binaryVersion = version, .maxThreadsPerBlock = 1024, .numRegs = 32};
    return 0;
}

SUCCEEDS(cudaFuncSetAttribute)
ANSWERS(cudaOccupancyMaxActiveBlocksPerMultiprocessor, int, 2)
ANSWERS(cudaOccupancyMaxActiveBlocksPerMultiprocessorWithFlags, int, 2)

// Kernels that are compiled at run time, which are launched by the driver's interface

enum { THREADS_PER_BLOCK = 0, REGISTERS = 4 };  // of CUfunction_attribute

int cuFuncGetAttribute(int *value, int attribute) {
    *value = attribute == THREADS_PER_BLOCK ? 1024 : attribute == REGISTERS ? 32 : 0;
    return 0;
}

int cuLaunchKernel(Handle, unsigned grid_x, unsigned grid_y, unsigned grid_z, unsigned block_x, unsigned block_y,
                   unsigned block_z, unsigned, Handle stream) {
    return launch((dim3){grid_x, grid_y, grid_z}, (dim3){block_x, block_y, block_z}, stream);
}

struct DriverLaunch { dim3 grid, block; unsigned shared_bytes; Handle stream; };
int cuLaunchKernelEx(struct DriverLaunch *config) { return launch(config->grid, config->block, config->stream); }

CREATES(cuModuleLoad)
CREATES(cuModuleLoadData)
CREATES(cuModuleLoadDataEx)
CREATES(cuModuleGetFunction)
SUCCEEDS(cuModuleUnload)
SUCCEEDS(cuFuncSetAttribute)
SUCCEEDS(cuFuncSetCacheConfig)
ANSWERS(cuOccupancyMaxActiveBlocksPerMultiprocessor, int, 2)
ANSWERS(cuOccupancyMaxActiveClusters, int, 2)

// Never called by our kernels, but libraries look them up when they are loaded.
SUCCEEDS(cuLaunchCooperativeKernel)
SUCCEEDS(cuLinkAddData_v2)
SUCCEEDS(cuLinkComplete)
SUCCEEDS(cuLinkCreate_v2)
SUCCEEDS(cuTensorMapEncodeIm2col)
SUCCEEDS(cuTensorMapEncodeTiled)
