package mysqld

import "testing"

func TestRedoLogFollowsPoolAndDisk(t *testing.T) {
	for _, tt := range []struct {
		pool   int64
		option string
		disk   uint64
		want   int64
	}{
		{64 << 20, "", 1 << 40, 100 << 20},
		{8 << 30, "", 1 << 40, 4 << 30},
		{8 << 30, "", 0, 4 << 30},
		{8 << 30, "", 10 << 30, 256 << 20},
		{1 << 40, "", 1 << 44, 16 << 30},
		{64 << 20, "innodb_buffer_pool_size = 2G", 1 << 40, 1 << 30},
		{8 << 30, "loose-innodb-buffer-pool-size=1073741824", 1 << 40, 512 << 20},
	} {
		cfg := Config{BufferPoolBytes: tt.pool, Extra: []string{tt.option}}
		if got := redoLogFor(cfg.bufferPool(), tt.disk); got != tt.want {
			t.Errorf("%+v: got %d", tt, got)
		}
	}
}
