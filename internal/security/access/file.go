package access

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// File is the YAML file that defines the identities of the control API. It is not part of the
// topology, so access to etcd cannot create one and an etcd outage locks no operator out.
type File struct {
	Tokens []Token `yaml:"tokens"`
	OIDC   *OIDC   `yaml:"oidc,omitempty"`
}

// Token is a named API token.
type Token struct {
	Name string     `yaml:"name" json:"name"`
	Role certs.Role `yaml:"role" json:"role"`
	// Keyspaces lists the databases that a token of the role feed may read. The name of a keyspace
	// admits only its first database. Other roles have no such limit.
	Keyspaces []string `yaml:"keyspaces,omitempty" json:"keyspaces,omitempty"`
	// SHA256 is the hexadecimal hash of the token, which is random and needs no salt.
	SHA256 string `yaml:"sha256" json:"-"`
	// Created is zero for a token that was written into the file by other means than Add.
	Created time.Time `yaml:"created,omitempty" json:"created,omitzero"`
	// Expires is zero for a token that does not expire.
	Expires time.Time `yaml:"expires,omitempty" json:"expires,omitzero"`
	// LoopbackHTTP accepts the token without TLS from the control node's own machine. It is for a
	// browser that does not trust the cluster's CA.
	LoopbackHTTP bool `yaml:"loopback_http,omitempty" json:"loopback_http,omitempty"`
}

func hash(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// ParseFile parses and validates a File. It rejects unknown fields.
func ParseFile(data []byte) (File, error) {
	var f File
	dec := yaml.NewDecoder(bytes.NewReader(data))
	dec.KnownFields(true)
	if err := dec.Decode(&f); err != nil && !errors.Is(err, io.EOF) {
		return File{}, err
	}
	return f, f.validate()
}

func (f *File) validate() error {
	for i, t := range f.Tokens {
		sum, err := hex.DecodeString(t.SHA256)
		switch {
		case t.Name == "":
			return errors.New("a token has no name")
		case slices.ContainsFunc(f.Tokens[:i], func(o Token) bool { return o.Name == t.Name || o.SHA256 == t.SHA256 }):
			return fmt.Errorf("token %s already exists", t.Name)
		case t.Role != certs.Feed && !slices.Contains(certs.UserRoles(), t.Role):
			return fmt.Errorf("token %s: the role must be viewer, operator, admin or feed", t.Name)
		case t.Role == certs.Feed && len(t.Keyspaces) == 0:
			return fmt.Errorf("token %s: the role feed needs at least one keyspace", t.Name)
		case t.Role != certs.Feed && len(t.Keyspaces) > 0:
			return fmt.Errorf("token %s: only the role feed can be limited to keyspaces", t.Name)
		case err != nil || len(sum) != sha256.Size || t.SHA256 != hex.EncodeToString(sum):
			return fmt.Errorf("token %s: sha256 must be 64 lowercase hexadecimal digits", t.Name)
		}
	}
	if f.OIDC != nil {
		return f.OIDC.validate()
	}
	return nil
}

// Add adds a random token of 130 bits and returns it. keyspaces is for the role feed.
func (f *File) Add(name string, role certs.Role, expires time.Time, keyspaces ...string) string {
	secret := "plr_" + rand.Text()
	f.Tokens = append(f.Tokens, Token{
		Name: name, Role: role, Keyspaces: keyspaces, SHA256: hash(secret), Expires: expires,
		Created: time.Now().UTC().Round(time.Second),
	})
	return secret
}

// AllowLoopbackHTTP sets Token.LoopbackHTTP for the named token.
func (f *File) AllowLoopbackHTTP(name string) {
	for i := range f.Tokens {
		if f.Tokens[i].Name == name {
			f.Tokens[i].LoopbackHTTP = true
		}
	}
}

// Remove removes a token and reports whether it existed.
func (f *File) Remove(name string) bool {
	before := len(f.Tokens)
	f.Tokens = slices.DeleteFunc(f.Tokens, func(t Token) bool { return t.Name == name })
	return len(f.Tokens) < before
}

// LoadFile reads a File.
func LoadFile(path string) (File, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return File{}, fmt.Errorf("read the access file: %w", err)
	}
	f, err := ParseFile(data)
	if err != nil {
		return File{}, fmt.Errorf("access file %s: %w", path, err)
	}
	return f, nil
}

// EditFile changes a File atomically, and creates it if necessary. It does not keep comments.
func EditFile(path string, edit func(*File) error) error {
	f, err := LoadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := cmp.Or(edit(&f), f.validate()); err != nil {
		return err
	}
	data, err := yaml.Marshal(f)
	if err != nil {
		return fmt.Errorf("encode the access file: %w", err)
	}
	return certs.WriteFile(path, data, 0o600)
}
