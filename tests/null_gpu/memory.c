// Memory. That of a card is a range of addresses without pages: it costs nothing, and the host crashes if it reads it.
#define _GNU_SOURCE
#include <driver_types.h>
#include <pthread.h>
#include <string.h>
#include <sys/mman.h>

#include "device.h"

enum { PINNED = -1, PAGEABLE = -2, MOST_BLOCKS = 1 << 16 };

struct Block {
    char *start;
    size_t bytes;
    int place;  // the number of a card, PINNED or PAGEABLE
};

__thread bool reads_status;
static struct Block blocks[MOST_BLOCKS];
static int block_count;
static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;

static struct Block find_block(const char *address, bool removes) {
    struct Block found = {.place = PAGEABLE};
    pthread_mutex_lock(&lock);
    for (struct Block *block = blocks; block < blocks + block_count; block++) {
        if (block->start <= address && address < block->start + block->bytes) {
            found = *block;
            if (removes) *block = blocks[--block_count];
            break;
        }
    }
    pthread_mutex_unlock(&lock);
    return found;
}

static int find_place(const void *address) { return find_block(address, false).place; }

static int allocate(void **address, size_t bytes, int place) {
    int access = place == PINNED ? PROT_READ | PROT_WRITE : PROT_NONE;
    *address = mmap(NULL, bytes, access, MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    pthread_mutex_lock(&lock);
    blocks[block_count++] = (struct Block){*address, bytes, place};
    pthread_mutex_unlock(&lock);
    return 0;
}

int cudaMemGetInfo(size_t *free_bytes, size_t *total_bytes) {
    *free_bytes = *total_bytes = card_bytes(current_card);
    pthread_mutex_lock(&lock);
    for (struct Block *block = blocks; block < blocks + block_count; block++) {
        if (block->place == current_card) *free_bytes -= block->bytes;
    }
    pthread_mutex_unlock(&lock);
    return 0;
}

int cudaMalloc(void **address, size_t bytes) {
    size_t free_bytes, total_bytes;
    cudaMemGetInfo(&free_bytes, &total_bytes);
    if (bytes > free_bytes) return fail(cudaErrorMemoryAllocation);
    return forbid_in_capture("cudaMalloc") ?: allocate(address, bytes, current_card);
}

int cudaFree(void *address) {
    int error = address ? forbid_in_capture("cudaFree") : 0;
    if (error) return error;
    struct Block block = find_block(address, true);
    if (block.start) munmap(block.start, block.bytes);
    return 0;
}

int cudaHostAlloc(void **address, size_t bytes) { return allocate(address, bytes, PINNED); }
int cudaFreeHost(void *address) { return cudaFree(address); }
SUCCEEDS(cudaHostRegister)
SUCCEEDS(cudaHostUnregister)

int cudaPointerGetAttributes(struct cudaPointerAttributes *attributes, void *address) {
    int place = find_place(address);
    *attributes = (struct cudaPointerAttributes){
        .type = place == PAGEABLE ? cudaMemoryTypeUnregistered : place == PINNED ? cudaMemoryTypeHost : cudaMemoryTypeDevice,
        .device = place < 0 ? current_card : place,
        .devicePointer = address,
        .hostPointer = address,
    };
    return 0;
}

// Triton asks for the device's pointer of each argument, and so refuses tensors on the host.
int cuPointerGetAttribute(void **pointer, int, void *address) {
    *pointer = address;
    return find_place(address) == PAGEABLE ? cudaErrorInvalidValue : 0;
}
SUCCEEDS(cuPointerGetAttributes)

// A read gives words of 8 bytes with the value 1: true, a valid label or count, or a finite number next to zero.
static void invent_values(char *host, size_t bytes) {
    memset(host, 0, bytes);
    for (size_t offset = 0; offset < bytes && !reads_status; offset += 8) host[offset] = 1;
    reads_status = false;
}

int cudaMemcpyAsync(void *to, const void *from, size_t bytes, enum cudaMemcpyKind kind, Handle stream) {
    if (is_captured(stream) && (find_place(to) == PAGEABLE || find_place(from) == PAGEABLE)) {
        report_fault("a graph would copy pageable memory, whose content is gone at its replay", 0);
    }
    if (kind == cudaMemcpyDeviceToHost) invent_values(to, bytes);
    return enqueue(stream);
}

int cudaMemcpy(void *to, const void *from, size_t bytes, enum cudaMemcpyKind kind) {
    COUNT(waits, 1);
    return forbid_in_capture("cudaMemcpy") ?: cudaMemcpyAsync(to, from, bytes, kind, NULL);
}

int cudaMemcpyPeerAsync(void *, int, const void *, int, size_t, Handle stream) { return enqueue(stream); }
int cudaMemsetAsync(void *, int, size_t, Handle stream) { return enqueue(stream); }
SUCCEEDS(cudaMemset)
