package storage

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/errcode"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCode(t *testing.T, err error, code errcode.Code) {
	t.Helper()
	if e, ok := errcode.Of(err); !ok || e.Code() != code {
		t.Errorf("got %v, want %v", err, code)
	}
}

func newKey(t testing.TB) string {
	path := filepath.Join(t.TempDir(), "key")
	must(t, GenerateKey(path))
	return path
}

func open(t testing.TB, dir, key string) *Repository {
	r, err := Open(Config{URL: "file://" + dir, KeyFile: key})
	must(t, err)
	return r
}

func TestStream(t *testing.T) {
	dir, data := t.TempDir(), make([]byte, 2*ChunkBytes+5)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data[ChunkBytes-1000 : ChunkBytes+1000])
	r := open(t, dir, newKey(t))
	must(t, r.Init(t.Context()))
	w := r.NewWriter(t.Context(), "a")
	_, err := io.Copy(w, struct{ io.Reader }{bytes.NewReader(data)})
	must(t, err)
	s, err := w.Close()
	must(t, err)
	var got bytes.Buffer
	must(t, r.Copy(t.Context(), &got, "a", s))
	if s.GetChunks() != 3 || !bytes.Equal(got.Bytes(), data) {
		t.Fatalf("read %d bytes from %d chunks, want %d from 3", got.Len(), s.GetChunks(), len(data))
	}
	// An intact chunk in the wrong place is damage, and so is a missing one.
	must(t, os.Rename(filepath.Join(dir, chunkKey("a", s, 1)), filepath.Join(dir, chunkKey("a", s, 0))))
	got.Reset()
	wantCode(t, r.Copy(t.Context(), &got, "a", s), errcode.BackupDamaged)
	if got.Len() > 0 {
		t.Error("bytes of a damaged chunk were written")
	}
	if _, err := r.get(t.Context(), chunkKey("a", s, 1), nil); !errors.Is(err, ErrNotFound) {
		t.Errorf("missing chunk: %v", err)
	}
}

// fullStore is a fake that accepts no object.
type fullStore struct{ Store }

func (fullStore) Put(context.Context, string, []byte, bool) error { return errors.New("no space left") }

func TestLateFailure(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		r, err := New(fullStore{}, Config{})
		must(t, err)
		w := r.NewWriter(t.Context(), "a")
		_, err = w.Write([]byte("only Close uploads this"))
		must(t, err)
		s, err := w.Close()
		wantCode(t, err, errcode.BackupUnavailable)
		if s != nil {
			t.Error("a stream with a failed chunk is described")
		}
	})
}

func TestEncryptionKeys(t *testing.T) {
	encrypted, plain, old := t.TempDir(), t.TempDir(), newKey(t)
	must(t, open(t, encrypted, old).Init(t.Context()))
	must(t, open(t, plain, "").Init(t.Context()))
	next := newKey(t)
	for _, r := range []*Repository{open(t, encrypted, ""), open(t, encrypted, next), open(t, plain, old)} {
		wantCode(t, r.Init(t.Context()), errcode.BackupKey)
	}
	a, errA := os.ReadFile(next)
	b, errB := os.ReadFile(old)
	must(t, errors.Join(errA, errB, os.WriteFile(next, append(a, b...), 0o600)))
	must(t, open(t, encrypted, next).Check(t.Context()))
	if GenerateKey(old) == nil {
		t.Error("a key was overwritten")
	}
}

func TestKeysAreConfined(t *testing.T) {
	parent := t.TempDir()
	r := open(t, parent+"/store", "")
	must(t, r.Init(t.Context()))
	for _, key := range []string{"../x", "a/../../x", "/x", "", "a//b"} {
		_, listErr := r.List(t.Context(), key+"/..", true)
		for _, err := range []error{
			r.Create(t.Context(), key, wrapperspb.Bool(true)), r.Get(t.Context(), key, wrapperspb.Bool(true)),
			r.Delete(t.Context(), key), r.DeleteDir(t.Context(), key), listErr,
		} {
			if err == nil || !strings.Contains(err.Error(), "not a valid key") {
				t.Errorf("key %q: %v", key, err)
			}
		}
	}
}

func TestUnmountedDirectory(t *testing.T) {
	dir := t.TempDir() + "/store"
	r := open(t, dir, "")
	must(t, r.Init(t.Context()))
	must(t, r.Create(t.Context(), "a/b", wrapperspb.String("first")))
	must(t, r.Create(t.Context(), "a/b", wrapperspb.String("second")))
	got := new(wrapperspb.StringValue)
	must(t, r.Get(t.Context(), "a/b", got))
	if got.GetValue() != "first" {
		t.Errorf("Create replaced an object with %q", got.GetValue())
	}
	must(t, os.Rename(dir, dir+".away"))
	_, err := r.List(t.Context(), "a", true)
	for _, err := range []error{err, r.Create(t.Context(), "c", got), r.Get(t.Context(), "a/b", got)} {
		wantCode(t, err, errcode.BackupUnavailable)
	}
}

// TestPlainS3Requests uses a fake for an S3-compatible store that rejects newer request features.
// test/e2e/backup uses a real one.
func TestPlainS3Requests(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	puts := 0
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		puts++
		for name, values := range r.Header {
			if strings.Contains(name, "Checksum") || strings.Contains(name, "Trailer") || name == "If-None-Match" ||
				strings.HasPrefix(values[0], "STREAMING") || r.URL.RawQuery != "" {
				w.WriteHeader(http.StatusNotImplemented)
				return
			}
		}
	}))
	defer server.Close()
	s, err := OpenStore("s3://bucket/prefix?region=r&conditional=false&endpoint=" + server.URL)
	must(t, err)
	must(t, s.Put(t.Context(), "key", make([]byte, ChunkBytes), false))
	if puts != 1 {
		t.Errorf("an object took %d requests", puts)
	}
}

func FuzzOpen(f *testing.F) {
	c, err := newCodec(Config{})
	must(f, err)
	sealed, err := c.seal("key", []byte("contents"), new(buffers))
	must(f, err)
	f.Add(sealed, "s3://bucket/prefix?endpoint=http://host")
	f.Add(sealed[1:], "file:///directory")
	f.Fuzz(func(t *testing.T, stored []byte, url string) {
		_, _ = OpenStore(url)
		if data, err := c.open("key", stored, nil); err == nil && string(data) != "contents" {
			t.Errorf("a changed object was accepted as %q", data)
		}
	})
}
