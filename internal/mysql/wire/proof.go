package wire

// Proof is what a client sends to show that it knows one password: either the password itself, or
// the answer to a challenge. The zero value is the empty password.
type Proof struct {
	// Password is set if IsCleartext reports true.
	Password []byte
	// Continues says that Password is the one behind the previous proof of this exchange, which was
	// refused. It is therefore not a further guess.
	Continues bool

	// Plugin computed Response from Nonce. It is empty for a cleartext password.
	Plugin          string
	Nonce, Response []byte
}

// IsCleartext reports whether the client has sent the password itself.
func (p Proof) IsCleartext() bool { return p.Plugin == "" }

// Matches reports whether p proves the account's password. It is false for the answer to a
// challenge if the account lacks the plugin's hash.
func (p Proof) Matches(a Account) bool {
	switch p.Plugin {
	case PluginNative:
		return checkNative(p.Response, p.Nonce, a.NativeHash)
	case PluginEd25519:
		return checkEd25519(p.Response, p.Nonce, a.Ed25519Key)
	case PluginSHA2:
		return checkSHA2(p.Response, p.Nonce, a.SHA2Hash)
	}
	if p.IsCleartext() && len(p.Password) == 0 {
		return a.empty()
	}
	return p.IsCleartext() && a.Matches(p.Password)
}
