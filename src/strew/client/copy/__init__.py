"""`strew cp`: a ticket and a remote shell. `hosts` reads which hosts are meant, `shells` starts
strew on one, `receiver` is what runs there, and `copying` leads the whole copy."""
