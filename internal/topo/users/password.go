package users

import (
	"crypto/ed25519"
	"crypto/sha1"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// pluginEd25519 is the name that MariaDB's SQL uses for wire.PluginEd25519.
const pluginEd25519 = "ed25519"

// Plugin returns the name of the authentication plugin that describes how the password is stored.
func (a *Account) Plugin() string {
	switch {
	case len(a.Password.GetNativeHash()) > 0:
		return wire.PluginNative
	case len(a.Password.GetEd25519Key()) > 0:
		return pluginEd25519
	}
	return wire.PluginSHA2
}

// Verifier returns what checks the account's current password. A password in an unknown format
// matches nothing.
func (a *Account) Verifier() wire.Account {
	p := a.Password
	if p == nil || a.Unsalted() {
		return wire.Account{NativeHash: p.GetNativeHash(), SHA2Hash: p.GetSha2Hash(), Ed25519Key: p.GetEd25519Key()}
	}
	return wire.Account{
		Plugin: wire.PluginSHA2,
		Verify: func(password []byte) bool { return wire.CheckSalted(p.GetSaltedHash(), password) },
	}
}

// Passwords returns the current password, which is nil if it is empty, and then any old one.
func (a *Account) Passwords() []*topov1.Password {
	if old := a.Password.GetOld(); old != nil {
		return []*topov1.Password{withoutOld(a.Password), old}
	}
	return []*topov1.Password{a.Password}
}

func withoutOld(p *topov1.Password) *topov1.Password {
	if p.GetOld() == nil {
		return p
	}
	p = proto.CloneOf(p)
	p.Old = nil
	return p
}

// changePassword sets the password, and decides by MySQL's rules which old one stays valid.
func (a *Account) changePassword(c *grant.Credential) error {
	before := *a
	if err := a.setPassword(c); err != nil {
		return err
	}
	samePlugin := c.Plugin == "" || c.Plugin == before.Plugin()
	switch {
	case !c.Retain:
		if samePlugin && a.Password != nil {
			a.Password.Old = before.Password.GetOld()
		}
	case before.Password == nil:
		return errcode.New(errcode.NothingToRetain, a.Name)
	case !samePlugin:
		return errcode.New(errcode.RetainOtherPlugin, a.Name)
	case a.Password == nil:
		return errcode.New(errcode.RetainBesideEmpty, a.Name)
	default:
		a.Password.Old = withoutOld(before.Password)
	}
	return nil
}

func (a *Account) setPassword(c *grant.Credential) error {
	if v := a.Verifier(); c.Current != nil && !v.Matches([]byte(*c.Current)) {
		return errcode.New(errcode.WrongOldPassword)
	}
	if len(c.Secret) > wire.MaxPassword {
		return errcode.New(errcode.BadAccountValue, fmt.Sprintf("the password exceeds %d bytes", wire.MaxPassword))
	}
	plugin := c.Plugin
	switch plugin {
	case "":
		plugin = a.Plugin()
	case wire.PluginSHA2, wire.PluginNative, pluginEd25519:
	default:
		return errcode.New(errcode.UnknownAuthPlugin, plugin)
	}
	switch {
	case c.Secret == "":
		a.Password = nil
	case c.Hashed:
		if a.Password = parseHash(plugin, c.Secret); a.Password == nil {
			return errcode.New(errcode.BadPasswordHash, plugin)
		}
	case plugin == wire.PluginSHA2:
		a.Password = &topov1.Password{SaltedHash: wire.HashSalted(c.Secret)}
	case plugin == pluginEd25519:
		a.Password = &topov1.Password{Ed25519Key: wire.Ed25519PublicKey(c.Secret)}
	default: // every client can log in with its own plugin
		h := wire.NewAccount(c.Secret)
		a.Password = &topov1.Password{NativeHash: h.NativeHash, Sha2Hash: h.SHA2Hash, Ed25519Key: h.Ed25519Key}
	}
	return nil
}

// parseHash decodes a server's authentication string. It returns nil if the text is malformed.
func parseHash(plugin, text string) *topov1.Password {
	switch plugin {
	case wire.PluginSHA2:
		if wire.SaltedRounds([]byte(text)) > 0 {
			return &topov1.Password{SaltedHash: []byte(text)}
		}
	case wire.PluginNative:
		digits, ok := strings.CutPrefix(text, "*")
		if b, err := hex.DecodeString(digits); ok && err == nil && len(b) == sha1.Size {
			return &topov1.Password{NativeHash: b}
		}
	case pluginEd25519:
		if b, err := base64.RawStdEncoding.DecodeString(text); err == nil && len(b) == ed25519.PublicKeySize {
			return &topov1.Password{Ed25519Key: b}
		}
	}
	return nil
}

// CreateStatement returns the result of SHOW CREATE USER. It has <secret> in place of the password
// hash unless withHash is set. MariaDB shows the default role in SHOW GRANTS instead.
func (a *Account) CreateStatement(withHash, mariaDB bool) string {
	sql := "CREATE USER " + a.Name.SQL() + " IDENTIFIED WITH '" + a.Plugin() + "'"
	switch p := a.Password; {
	case p == nil:
	case !withHash:
		sql += " AS '<secret>'"
	case a.Plugin() == wire.PluginNative:
		sql += fmt.Sprintf(" AS '*%X'", p.GetNativeHash())
	case a.Plugin() == pluginEd25519:
		sql += " AS '" + base64.RawStdEncoding.EncodeToString(p.GetEd25519Key()) + "'"
	default:
		sql += fmt.Sprintf(" AS 0x%X", p.GetSaltedHash())
	}
	if defaults := a.roleNames(DefaultRoles); len(defaults) > 0 && !mariaDB {
		sql += " DEFAULT ROLE " + grant.ListSQL(defaults)
	}
	return sql + " " + grant.Options{Require: &a.Require, Locked: &a.Locked, MaxConnections: &a.MaxConnections}.String()
}
