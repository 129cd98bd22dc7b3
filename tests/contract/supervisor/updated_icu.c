/* A process that starts while the file that UPDATED_ICU names exists sees another version of each collation of ICU.
   GET_VERSION is the name of ucol_getVersion with the number of the installed ICU. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

static int is_updated;

__attribute__((constructor)) static void look(void) {
    const char *flag = getenv("UPDATED_ICU");
    is_updated = flag && access(flag, F_OK) == 0;
}

void GET_VERSION(const void *collator, uint8_t version[4]) {
    ((void (*)(const void *, uint8_t *))dlsym(RTLD_NEXT, __func__))(collator, version);
    version[0] += is_updated;
}
