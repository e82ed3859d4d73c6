// cuBLAS, cuDNN and cuSOLVER. Each computation counts as one launch and needs no workspace.
// Their other functions, which only fill in descriptors, are the real ones.
#include <stdint.h>
#include <string.h>

#include "device.h"

typedef struct { Handle stream; } Library;

#define SETS_STREAM(name) int name(Library *library, Handle stream) { library->stream = stream; return 0; }
#define COMPUTES(name) int name(Library *library) { return enqueue(library->stream); }
#define NEEDS_NO_BYTES(name, ...) int name(__VA_ARGS__, size_t *bytes) { return *bytes = 0; }

static int create_library(Library **library, const char *call) {
    *library = calloc(1, sizeof(Library));
    return forbid_in_capture(call);
}

// cuBLAS

int cublasCreate_v2(Library **library) { return create_library(library, "cublasCreate"); }
int cublasGetMathMode(Library *, int *mode) { return *mode = 0; }
int cublasGetPointerMode_v2(Library *, int *mode) { return *mode = 0; }
SETS_STREAM(cublasSetStream_v2)
SUCCEEDS(cublasDestroy_v2)
SUCCEEDS(cublasSetMathMode)
SUCCEEDS(cublasSetPointerMode_v2)
SUCCEEDS(cublasSetSmCountTarget)
SUCCEEDS(cublasSetWorkspace_v2)
COMPUTES(cublasDdot_v2)
COMPUTES(cublasDgemm_v2)
COMPUTES(cublasDgemmStridedBatched)
COMPUTES(cublasDgemv_v2)
COMPUTES(cublasDotEx)
COMPUTES(cublasGemmEx)
COMPUTES(cublasGemmStridedBatchedEx)
COMPUTES(cublasSdot_v2)
COMPUTES(cublasSgemm_v2)
COMPUTES(cublasSgemmEx)
COMPUTES(cublasSgemmStridedBatched)
COMPUTES(cublasSgemv_v2)

enum { HEURISTIC_RESULT_BYTES = 96 };

int cublasLtMatmulAlgoGetHeuristic(Handle, Handle, Handle, Handle, Handle, Handle, Handle, int, void *result, int *count) {
    memset(result, 0, HEURISTIC_RESULT_BYTES);
    *count = 1;
    return 0;
}

int cublasLtMatmul(Handle, Handle, void *, void *, Handle, void *, Handle, void *, void *, Handle, void *, Handle, void *,
                   void *, size_t, Handle stream) {
    return enqueue(stream);
}

SUCCEEDS(cublasLtMatmulAlgoCheck)

// cuDNN's convolutions, by its graph interface: every graph has one engine, without knobs or notes.

enum { TYPE_INT64 = 3, HEURISTIC_RESULTS = 202, ENGINE_OF_CONFIG = 300, ENGINE_COUNT = 802 };

int cudnnCreate(Library **library) { return create_library(library, "cudnnCreate"); }
SETS_STREAM(cudnnSetStream)

int cudnnBackendCreateDescriptor(int, Handle *descriptor) {
    *descriptor = malloc(1);
    return 0;
}

int cudnnBackendDestroyDescriptor(Handle descriptor) {
    free(descriptor);
    return 0;
}

int cudnnBackendGetAttribute(Handle, int attribute, int type, int64_t room, int64_t *count, int64_t *values) {
    if (count) *count = type == TYPE_INT64 || attribute == HEURISTIC_RESULTS || attribute == ENGINE_OF_CONFIG;
    if (type == TYPE_INT64 && room) *values = attribute == ENGINE_COUNT;
    return 0;
}

SUCCEEDS(cudnnBackendSetAttribute)
SUCCEEDS(cudnnBackendFinalize)
COMPUTES(cudnnBackendExecute)

// cuDNN's BatchNorm, which reads its weight and bias 16 bytes at a time

enum { EXECUTION_FAILED = 5000 };

static int normalise(Library *library, void *weight, void *bias) {
    bool is_aligned = ((uintptr_t)weight | (uintptr_t)bias) % 16 == 0;
    if (is_aligned) return enqueue(library->stream);
    report_fault("BatchNorm's weight or bias is misaligned", 0);
    return EXECUTION_FAILED;
}

int cudnnBatchNormalizationForwardTrainingEx(Library *library, int, int, void *, void *, Handle, void *, Handle, void *,
                                             Handle, void *, Handle, void *weight, void *bias) {
    return normalise(library, weight, bias);
}

int cudnnBatchNormalizationForwardInference(Library *library, int, void *, void *, Handle, void *, Handle, void *, Handle,
                                            void *weight, void *bias) {
    return normalise(library, weight, bias);
}

COMPUTES(cudnnBatchNormalizationBackwardEx)
NEEDS_NO_BYTES(cudnnGetBatchNormalizationForwardTrainingExWorkspaceSize, Library *, int, int, Handle, Handle, Handle,
               Handle, Handle)
NEEDS_NO_BYTES(cudnnGetBatchNormalizationBackwardExWorkspaceSize, Library *, int, int, Handle, Handle, Handle, Handle,
               Handle, Handle, Handle)
NEEDS_NO_BYTES(cudnnGetBatchNormalizationTrainingExReserveSpaceSize, Library *, int, int, Handle, Handle)

// cuDNN's recurrent layers: the forward pass and the backward pass, with the real layout of their weights

NEEDS_NO_BYTES(cudnnDropoutGetStatesSize, Library *)

int cudnnGetRNNTempSpaceSizes(Library *, Handle, int, Handle, size_t *work_bytes, size_t *reserve_bytes) {
    if (reserve_bytes) *reserve_bytes = 0;
    return *work_bytes = 0;
}

COMPUTES(cudnnRNNForward)
COMPUTES(cudnnRNNBackwardData_v8)
COMPUTES(cudnnRNNBackwardWeights_v8)

// cuSOLVER's symmetric eigenvalues

int cusolverDnCreate(Library **library) { return create_library(library, "cusolverDnCreate"); }
SETS_STREAM(cusolverDnSetStream)
SUCCEEDS(cusolverDnDestroy)
CREATES(cusolverDnCreateParams)
SUCCEEDS(cusolverDnDestroyParams)

int cusolverDnXsyevd_bufferSize(Library *, Handle, int, int, int64_t, int, void *, int64_t, int, void *, int,
                                size_t *device_bytes, size_t *host_bytes) {
    return *device_bytes = *host_bytes = 0;
}

int cusolverDnXsyevd(Library *library) {
    reads_status = true;
    return enqueue(library->stream);
}

int cusolverDnXsyevBatched_bufferSize() __attribute__((alias("cusolverDnXsyevd_bufferSize")));
int cusolverDnXsyevBatched() __attribute__((alias("cusolverDnXsyevd")));
