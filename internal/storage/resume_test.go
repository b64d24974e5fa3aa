package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/backupv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

// meteredStore counts the uploaded bytes. It fakes an interruption when they would exceed a limit.
type meteredStore struct {
	Store
	bytes     atomic.Int64
	limit     int64
	interrupt func()
}

func (m *meteredStore) Put(ctx context.Context, key string, data []byte, replace bool) error {
	if m.bytes.Add(int64(len(data))) > m.limit && len(data) >= ownChunkBytes {
		m.bytes.Add(-int64(len(data)))
		m.interrupt()
		return errors.New("interrupted")
	}
	return m.Store.Put(ctx, key, data, replace)
}

// upload writes files until limit bytes have arrived. It returns nil if it was interrupted.
func upload(t *testing.T, dir, key string, files [][]byte, limit int64) (_ *backupv1.Stream, sent int64) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	store := &meteredStore{Store: directory(dir), limit: limit, interrupt: cancel}
	r, err := New(store, Config{KeyFile: key})
	must(t, err)
	w, err := r.ResumeWriter(ctx, "a")
	must(t, err)
	for i, f := range files {
		w.StartFile(fmt.Sprint("file", i), uint64(len(f)))
		_, _ = w.Write(f) // Close reports the error
	}
	s, _ := w.Close()
	return s, store.bytes.Load()
}

// TestResume interrupts an upload twice, and changes the files between the attempts.
func TestResume(t *testing.T) {
	rng, noise := testenv.Rand(t), rand.NewChaCha8([32]byte{})
	random := func(n int) []byte {
		data := make([]byte, n)
		_, _ = noise.Read(data)
		return data
	}
	dir, key := t.TempDir(), newKey(t)
	r := open(t, dir, key)
	must(t, r.Init(t.Context()))
	var files [][]byte
	for range 6 {
		files = append(files, random(ownChunkBytes+pieceBytes+rng.IntN(ownChunkBytes/2)))
	}
	files = append(files, random(ChunkBytes+5))

	var s *backupv1.Stream
	var total int64
	for _, limit := range []int64{4 << 20, 3 << 20, math.MaxInt64} {
		for i, f := range files {
			f[rng.IntN(len(f))]++
			files[i] = append(f[:len(f)-rng.IntN(1000)], random(rng.IntN(1000))...)
		}
		var sent int64
		s, sent = upload(t, dir, key, files, limit)
		if (s == nil) != (limit < math.MaxInt64) {
			t.Fatalf("with a limit of %d bytes, the stream is %v", limit, s)
		}
		total += sent
	}
	// In each file, the second attempt finds up to three changed pieces, and the third up to four.
	size := int64(s.GetBytes())
	if allowed := size + size/100 + int64(len(files))*7*pieceBytes; total > allowed || s.GetReusedBytes() == 0 {
		t.Errorf("%d bytes were uploaded for %d, want at most %d", total, size, allowed)
	}

	// One file's chunk is now of no use, and a killed writer has left a file.
	files[0] = random(len(files[0]))
	s, _ = upload(t, dir, key, files, math.MaxInt64)
	for id := range s.GetReused() {
		must(t, os.WriteFile(filepath.Join(dir, "a", id, unfinishedPrefix+"1"), []byte("torn"), 0o600))
	}
	must(t, r.DeleteUnused(t.Context(), "a", s, ""))
	var got bytes.Buffer
	must(t, r.Copy(t.Context(), &got, "a", s))
	if !bytes.Equal(got.Bytes(), slices.Concat(files...)) {
		t.Error("the stream differs from the files of the last attempt")
	}
	left, err := filepath.Glob(dir + "/a/*/*")
	must(t, err)
	var stored uint64
	for _, path := range left {
		data, err := os.ReadFile(path)
		must(t, err)
		stored += uint64(len(data))
		if !bytes.HasPrefix(data, []byte(ageHeader)) {
			t.Errorf("%s is not encrypted", path)
		}
	}
	if stored != s.GetStoredBytes() {
		t.Errorf("the storage has %d bytes, but the stream needs %d", stored, s.GetStoredBytes())
	}

	// A patch does not accept another intact chunk in place of its own.
	patch := new(backupv1.Patch)
	must(t, r.Get(t.Context(), chunkKey("a", s, 1), patch))
	_, err = r.put(t.Context(), "a/"+chunkName(patch.GetStream(), patch.GetChunk()), files[2], true, new(buffers))
	must(t, err)
	wantCode(t, r.Copy(t.Context(), &got, "a", s), errcode.BackupDamaged)
}
