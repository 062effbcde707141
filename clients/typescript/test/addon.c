// A native addon that starts a thread of which Node.js knows nothing. The declarations replace node_api.h.

#include <pthread.h>
#include <unistd.h>

int napi_create_function(void *env, const char *name, size_t length, void *(*call)(void *, void *), void *data, void **result);

static void *work(void *unused) {
  for (;;) sleep(1);
}

static void *start(void *env, void *info) {
  pthread_t thread;
  pthread_create(&thread, NULL, work, NULL);
  return NULL;
}

void *napi_register_module_v1(void *env, void *exports) {
  napi_create_function(env, "start", 5, start, NULL, &exports);
  return exports;
}
