{{- $files := include "secrets.existing" (dict "root" . "suffix" "auth") | fromJson }}
{{- if not $files }}
{{- $admin := randAlphaNum 32 }}
{{- $initial := printf `initAuthenticationUser={"username":"admin","password":"%s"}` $admin }}
{{- $inner := printf `innerClientAuthenticationCredentials={"accessKey":"broker","secretKey":"%s"}` (randAlphaNum 32) }}
{{- $_ := set $files "users.conf" (printf "%s\n%s\n" $initial $inner) }}
{{- $_ := set $files "admin.conf" (printf "accessKey: admin\nsecretKey: %s\n" $admin) }}
{{- $_ := set $files "users.properties" (printf "admin=%s,1\n" (randAlphaNum 32)) }}
{{- end }}
{{- /* A changed password comes from the temporary Secret RELEASE-new-admin, because Helm stores and shows its values. */}}
{{- with get (include "secrets.existing" (dict "root" . "suffix" "new-admin") | fromJson) "password" | trim }}
{{- if not (regexMatch "^[A-Za-z0-9]+$" .) }}
{{- fail (printf "the password in the Secret %s-new-admin may have only letters and digits. Make one with `openssl rand -hex 16`" $.Values.release) }}
{{- end }}
{{- $_ := set $files "users.conf" (regexReplaceAllLiteral `"password":"[^"]*"` (get $files "users.conf") (printf `"password":"%s"` .)) }}
{{- $_ := set $files "admin.conf" (regexReplaceAllLiteral "secretKey:.*" (get $files "admin.conf") (print "secretKey: " .)) }}
{{- end }}
{{- include "secrets.secret" (dict "root" . "suffix" "auth" "type" "Opaque" "files" $files) }}
