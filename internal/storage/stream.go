package storage

import (
	"context"
	"crypto/rand"
	"fmt"
	"io"
	"runtime"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

const (
	// ChunkBytes is the uncompressed size of a stream's objects.
	ChunkBytes = 8 << 20
	// minWorkers hides the latency of requests on a small host. maxWorkers bounds the memory of a
	// stream, which is up to three times ChunkBytes for each.
	minWorkers, maxWorkers = 4, 16
)

// streamWorkers returns the number of chunks in flight. Each keeps about one processor busy.
// GOMAXPROCS follows the quota of a container.
func streamWorkers() int { return min(max(runtime.GOMAXPROCS(0), minWorkers), maxWorkers) }

// StreamDir returns the directory of a stream's chunks.
func StreamDir(dir string, s *backupv1.Stream) string { return dir + "/" + s.GetId() }

// chunkName returns the key of a chunk, relative to the directory of all streams.
func chunkName(id string, n uint64) string { return fmt.Sprintf("%s/%08d", id, n) }

func chunkKey(dir string, s *backupv1.Stream, n uint64) string {
	return dir + "/" + chunkName(s.GetId(), n)
}

// chunk is the memory of one object in flight.
type chunk struct {
	data []byte
	buffers
}

// Writer stores a stream as chunks in a new subdirectory. It is not safe for concurrent use.
type Writer struct {
	repo    *Repository
	dir     string
	ctx     context.Context
	uploads *errgroup.Group
	free    chan *chunk
	current *chunk
	stream  *backupv1.Stream
	stored  atomic.Uint64
	// resume is nil unless the writer comes from ResumeWriter.
	resume *resumption
}

// NewWriter starts a stream below dir. The caller must call Close, also after an error.
func (r *Repository) NewWriter(ctx context.Context, dir string) *Writer {
	w := &Writer{
		repo: r, dir: dir, free: make(chan *chunk, streamWorkers()),
		stream: &backupv1.Stream{Id: new(rand.Text()), Chunks: new(uint64), Bytes: new(uint64)},
	}
	w.uploads, w.ctx = errgroup.WithContext(ctx)
	for range cap(w.free) {
		w.free <- new(chunk)
	}
	return w
}

// Write implements io.Writer. It blocks while all uploads are busy, and fails once one has failed.
func (w *Writer) Write(p []byte) (int, error) {
	for rest := p; len(rest) > 0; {
		if w.current == nil {
			select {
			case w.current = <-w.free:
			case <-w.ctx.Done():
				return len(p) - len(rest), context.Cause(w.ctx)
			}
		}
		c := w.current
		n := min(len(rest), ChunkBytes-len(c.data))
		if len(c.data) > 0 && cap(c.data) < ChunkBytes { // avoids the garbage of gradual growth
			c.data = append(make([]byte, 0, ChunkBytes), c.data...)
		}
		c.data = append(c.data, rest[:n]...)
		rest = rest[n:]
		if len(c.data) == ChunkBytes {
			w.upload()
		}
	}
	return len(p), nil
}

func (w *Writer) upload() {
	c := w.current
	n := w.stream.GetChunks()
	store := func() error {
		_, err := w.put(n, c.data, &c.buffers)
		return err
	}
	if w.resume != nil {
		slot := w.nextSlot()
		store = func() error { return w.putResumable(n, slot, c) }
	}
	*w.stream.Chunks++
	*w.stream.Bytes += uint64(len(c.data))
	w.current = nil
	w.uploads.Go(func() error {
		err := store()
		c.data = c.data[:0]
		// After a failure the chunk is not reused, so Write runs out of chunks and sees the error.
		if err == nil {
			w.free <- c
		}
		return err
	})
}

// put stores the object of chunk n, and returns its stored size.
func (w *Writer) put(n uint64, data []byte, buf *buffers) (size int, _ error) {
	err := Retry(w.ctx, func() (err error) {
		size, err = w.repo.put(w.ctx, chunkKey(w.dir, w.stream, n), data, false, buf)
		return err
	})
	w.stored.Add(uint64(size))
	return size, err
}

// Close waits for all uploads. It describes the stream only if the storage confirmed every chunk.
func (w *Writer) Close() (*backupv1.Stream, error) {
	if w.current != nil {
		w.upload()
	}
	if err := w.uploads.Wait(); err != nil {
		return nil, err
	}
	w.stream.StoredBytes = new(w.stored.Load())
	return w.stream, nil
}

// Copy writes a stream to w. It verifies each chunk before it writes any of its bytes.
func (r *Repository) Copy(ctx context.Context, w io.Writer, dir string, s *backupv1.Stream) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	type result struct {
		data []byte
		err  error
	}
	workers := uint64(streamWorkers())
	window := make([]chan result, workers)
	fetch := func(n uint64, buf []byte) {
		// The buffer lets the goroutine end even if Copy has already returned.
		done := make(chan result, 1)
		window[n%workers] = done
		go func() {
			var res result
			res.err = Retry(ctx, func() (err error) {
				res.data, err = r.getChunk(ctx, dir, s, n, buf[:0])
				return err
			})
			done <- res
		}()
	}
	for n := range min(s.GetChunks(), workers) {
		fetch(n, nil)
	}
	total := uint64(0)
	for n := range s.GetChunks() {
		res := <-window[n%workers]
		if res.err != nil {
			return res.err
		}
		if _, err := w.Write(res.data); err != nil {
			return err
		}
		total += uint64(len(res.data))
		if n+workers < s.GetChunks() {
			fetch(n+workers, res.data)
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	if total != s.GetBytes() {
		return errcode.New(errcode.BackupDamaged, StreamDir(dir, s),
			fmt.Sprintf("it has %d bytes instead of %d", total, s.GetBytes()))
	}
	return nil
}
