package mysqld

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"slices"
	"testing"
)

// encryptedServer returns a stopped server that has a data directory and a keyring.
func encryptedServer(t *testing.T) (_ *Server, keyring string) {
	t.Helper()
	s := server(t, "10.11.19-MariaDB")
	s.cfg.Extra = []string{"keyring_dir = " + t.TempDir()}
	if err := os.Mkdir(s.DataDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	keyring, err := s.openKeyring()
	if err != nil {
		t.Fatal(err)
	}
	return s, keyring
}

// TestKeyringIsNeverReplaced checks that encrypted data does not start without its keys, and that
// the removal of a temporary server on that data leaves them.
func TestKeyringIsNeverReplaced(t *testing.T) {
	s, keyring := encryptedServer(t)
	upgrader := s.upgrader()
	if got, err := upgrader.openKeyring(); got != keyring || err != nil {
		t.Errorf("the upgrader has the keyring %q (%v), want %q", got, err, keyring)
	}
	if err := errors.Join(os.MkdirAll(upgrader.DataDir(), 0o700), upgrader.Discard()); err != nil {
		t.Fatal(err)
	}
	if err := os.Remove(keyring); err != nil {
		t.Fatalf("the upgrader has removed the keyring: %v", err)
	}
	if _, err := s.Start(t.Context(), StartOptions{}); !errors.Is(err, fs.ErrNotExist) || s.Starts() > 0 {
		t.Errorf("a start without the keyring: %v", err)
	}
	s.cfg.Extra = nil
	if _, err := s.Start(t.Context(), StartOptions{}); !errors.Is(err, errNoKeyringDir) {
		t.Errorf("a start without keyring_dir: %v", err)
	}
}

func TestKeyringOptions(t *testing.T) {
	for line, isValid := range map[string]bool{
		"binlog_encryption = OFF": true, "binlog_encryption = ON": false, "loose-encrypt-binlog": false,
		"keyring_dir = keys": false,
	} {
		cfg := server(t, "8.4.3").cfg
		cfg.Extra = []string{"keyring_dir = /keys", line}
		if err := cfg.Validate(); (err == nil) != isValid {
			t.Errorf("%s: %v", line, err)
		}
	}
}

func TestBinlogEncryptionIsRefusedWithoutKeyringDir(t *testing.T) {
	for line, isValid := range map[string]bool{
		"binlog_encryption = OFF": true, "encrypt_binlog = '0'": true, "binlog_encryption = ON": false,
		"loose-encrypt-binlog": false, "binlog-encryption = ON # by policy": false,
	} {
		cfg := server(t, "8.4.3").cfg
		cfg.Extra = []string{line}
		if err := cfg.Validate(); (err == nil) != isValid {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// inPieces returns a function that writes a stream, size bytes at a time.
func inPieces(stream []byte, size int) func(context.Context, io.Writer) error {
	return func(_ context.Context, to io.Writer) error {
		for piece := range slices.Chunk(stream, size) {
			if _, err := to.Write(piece); err != nil {
				return err
			}
		}
		return nil
	}
}

func TestReceiveKeys(t *testing.T) {
	const files = "the files of a server, which are longer than the header"
	s, _ := encryptedServer(t)
	var sent bytes.Buffer
	keys, err := s.Keys()
	if err := errors.Join(err, s.SendKeys(&sent)); err != nil || len(keys) == 0 {
		t.Fatalf("the keys are %q: %v", keys, err)
	}
	withKeys := append(sent.Bytes(), files...)
	for size := 1; size <= len(withKeys); size++ {
		for stream, want := range map[string][]byte{string(withKeys): keys, files: nil} {
			var rest bytes.Buffer
			got, err := s.ReceiveKeys(t.Context(), inPieces([]byte(stream), size), &rest)
			if err != nil || !bytes.Equal(got, want) || rest.String() != files {
				t.Errorf("in pieces of %d: got the keys %q and %q (%v)", size, got, &rest, err)
			}
		}
	}
	_, err = s.ReceiveKeys(t.Context(), inPieces(withKeys[:sent.Len()-1], 7), io.Discard)
	if !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("a stream that ends inside its keys: %v", err)
	}
	s.cfg.Extra = nil
	if _, err := s.ReceiveKeys(t.Context(), inPieces(withKeys, 7), io.Discard); !errors.Is(err, errNoKeyringDir) {
		t.Errorf("a server without keyring_dir: %v", err)
	}
}

func FuzzReceiveKeys(f *testing.F) {
	f.Add([]byte(keysMagic+"\x00\x00\x00\x02abcd"), uint8(3))
	s := &Server{cfg: Config{Extra: []string{"keyring_dir = /keys"}}}
	f.Fuzz(func(t *testing.T, stream []byte, size uint8) {
		var rest bytes.Buffer
		_, err := s.ReceiveKeys(t.Context(), inPieces(stream, int(size)+1), &rest)
		if err == nil && !bytes.HasSuffix(stream, rest.Bytes()) {
			t.Errorf("%q was passed on as %q", stream, &rest)
		}
	})
}
