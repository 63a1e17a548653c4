"""Opens the volume imap0 through libgfapi, waits for the file `dead`, creates a file, and closes the volume."""
import ctypes
import os
import time

api = ctypes.CDLL("libgfapi.so.0")
api.glfs_new.restype = api.glfs_creat.restype = ctypes.c_void_p
volume = ctypes.c_void_p(api.glfs_new(b"imap0"))
api.glfs_set_volfile_server(volume, b"tcp", b"gfs1", 24007)
assert api.glfs_init(volume) == 0
volfile = ctypes.create_string_buffer(1 << 16)
api.glfs_get_volfile(volume, volfile, len(volfile))
assert b"option thin-arbiter gfs3:" in volfile.value
open("open", "w").close()
while not os.path.exists("dead"):
    time.sleep(0.1)
file = api.glfs_creat(volume, b"/image", os.O_WRONLY, 0o644)
assert file and api.glfs_close(ctypes.c_void_p(file)) == 0
api.glfs_fini(volume)
