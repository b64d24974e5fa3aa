package mysqld

import (
	"math/bits"
	"regexp"
	"strconv"
	"strings"
)

const (
	// maxRedoLog bounds the time of a crash recovery.
	maxRedoLog = 16 << 30
	// redoDiskShare limits the redo log to one part in so many of its disk, which several tablets
	// and a scratch server may share.
	redoDiskShare = 32
)

// redoLogFor returns the size of the redo log for a buffer pool and a disk, all in bytes. disk is 0
// if it is unknown.
//
// InnoDB must flush a page before it reuses the log that has changed it. With a log much smaller
// than the pool, it writes the same pages again and again although there is memory for them.
func redoLogFor(pool int64, disk uint64) int64 {
	size := min(pool/2, maxRedoLog)
	if share := disk / redoDiskShare; share > 0 {
		// Some file systems report a size that varies. A power of two keeps the option the same.
		size = min(size, 1<<(bits.Len64(share)-1))
	}
	return max(size>>21<<21, defaultRedoLog) // each of two files has whole megabytes
}

var setsBufferPool = regexp.MustCompile(
	`(?i)^\s*(?:loose[-_])?innodb[-_]buffer[-_]pool[-_]size\s*=\s*["']?(\d+)([kmgt]?)`)

// bufferPool returns the bytes of the buffer pool, which an extra option may override.
func (c Config) bufferPool() int64 {
	size := orDefault(c.BufferPoolBytes, defaultBufferPool)
	for _, line := range c.Extra {
		m := setsBufferPool.FindStringSubmatch(line)
		if m == nil {
			continue
		}
		if n, err := strconv.ParseInt(m[1], 10, 64); err == nil {
			size = n << (10 * strings.Index(" kmgt", strings.ToLower(m[2])))
		}
	}
	return size
}
